use super::*;
use crate::engine::messages::PlaceEvent;
use crate::session::driver::view::Status;

fn exchange() -> Arc<DirectHandover> {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    let address = socket.local_addr().unwrap();
    Arc::new(DirectHandover::new(socket, address))
}

/// Processes the next datagram.
fn receive(exchange: &DirectHandover) -> Option<Notice> {
    let mut bytes = [0; 100];
    let (length, from) = exchange.socket.recv_from(&mut bytes).unwrap();
    exchange.receive(&bytes[..length], from)
}

fn key() -> Key {
    Key::from(*b"q/1-a")
}

/// A place that waits for the key with create revision 5.
fn ask(exchange: &Arc<DirectHandover>, holder: &DirectHandover, hash: [u8; 32]) -> Question {
    exchange.ask(7, &key(), 5, DirectSeal { address: holder.address(), hash })
}

fn is_receipt(notice: Option<Notice>) -> bool {
    matches!(notice, Some(Notice::Receipt { created: 5, .. }))
}

#[test]
fn whoever_asks_before_the_release_or_shortly_after_gets_the_receipt() {
    let (holder, waiter) = (exchange(), exchange());
    let sealed = holder.seal(7, &key()).unwrap();
    let _question = ask(&waiter, &holder, sealed.hash());
    receive(&holder);
    let hash = sealed.hash();
    sealed.release(5);
    assert!(is_receipt(receive(&waiter)));

    let late = exchange();
    let _question = ask(&late, &holder, hash);
    receive(&holder);
    assert!(is_receipt(receive(&late)));
}

#[test]
fn a_receipt_with_another_secret_is_refused() {
    let (holder, waiter) = (exchange(), exchange());
    let sealed = holder.seal(7, &key()).unwrap();
    let _question = ask(&waiter, &holder, sealed.hash());
    let of = Use { key: KeyHash::new(7, &key()), created: 5 };
    let forged = Datagram::Receipt(of, Secret::new().unwrap());
    assert!(waiter.receive(&forged.to_bytes(), holder.address()).is_none());
    // The true one still counts, from wherever it comes.
    receive(&holder);
    sealed.release(5);
    assert!(is_receipt(receive(&waiter)));
}

#[test]
fn a_question_about_another_use_of_the_key_is_not_answered() {
    let (holder, waiter) = (exchange(), exchange());
    let sealed = holder.seal(7, &key()).unwrap();
    let question = ask(&waiter, &holder, sealed.hash());
    receive(&holder);
    sealed.release(6);
    let released = holder.lock().released.back().map(|released| released.answers);
    assert_eq!(released, Some(0));
    drop(question);
    assert!(waiter.lock().awaited.is_empty());
}

#[test]
fn strangers_leave_nothing_behind() {
    let holder = exchange();
    let unknown = Use { key: KeyHash::new(7, &key()), created: 5 };
    for port in 1..1000 {
        let from = SocketAddr::from(([192, 0, 2, 1], port));
        holder.receive(&Datagram::Question(unknown).to_bytes(), from);
        holder.receive(&Datagram::Receipt(unknown, Secret::new().unwrap()).to_bytes(), from);
    }
    let is_empty = |tables: &Tables| tables.own.is_empty() && tables.awaited.is_empty() && tables.released.is_empty();
    assert!(is_empty(&holder.lock()));

    let sealed = holder.seal(7, &key()).unwrap();
    for port in 1..1000 {
        holder.receive(&Datagram::Question(unknown).to_bytes(), SocketAddr::from(([192, 0, 2, 1], port)));
    }
    assert_eq!(holder.lock().own[&unknown.key].len(), MAX_QUESTIONS_PER_KEY);
    drop(sealed);
    assert!(is_empty(&holder.lock()));
}

#[test]
fn a_key_whose_holder_has_released_is_checked_later() {
    let (holder, waiter) = (exchange(), exchange());
    let sealed = holder.seal(7, &key()).unwrap();
    let _question = ask(&waiter, &holder, sealed.hash());
    receive(&holder);
    sealed.release(5);
    receive(&waiter);
    assert!(waiter.tidy().is_empty());
    waiter.lock().handed_over[0].0 -= DELETION_TIMEOUT;
    assert_eq!(waiter.tidy(), [(key(), 5)]);
    assert!(waiter.tidy().is_empty());
}

/// Another thread can ask the guard before the engine's next event.
#[test]
fn a_hold_ends_with_the_sending_of_its_receipt() {
    let sealed = exchange().seal(7, &key()).map(Box::new);
    let mut status = Status { created: Some(5), sealed, ..Status::default() };
    status.hear(PlaceEvent::HandedOver);
    assert!(status.has_sent_receipt && status.ended.is_some());
}

/// A fork drops its copies of the guards, and its parent still holds.
#[test]
fn a_fork_sends_no_receipt() {
    let mut fork = exchange();
    Arc::get_mut(&mut fork).unwrap().process += 1;
    let waiter = exchange();
    let sealed = fork.seal(7, &key()).unwrap();
    let _question = ask(&waiter, &fork, sealed.hash());
    receive(&fork);
    sealed.release(5);
    fork.socket.send_to(b"this follows any receipt", waiter.address()).unwrap();
    assert!(!is_receipt(receive(&waiter)));
}
