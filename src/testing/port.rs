//! TCP ports on loopback that stay reserved while their server is down.
//!
//! 1. A port belongs to the process that has bound the UDP port with the same number. This does not hinder the server,
//!    and ends with the process.
//! 2. The ports are below the range that the system uses for outgoing connections. Otherwise a client that reconnects
//!    to a dead server could get that server's port, connect to itself, and keep the server from restarting.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, Ordering};

use tokio::net::TcpSocket;

const FIRST_PORT: u16 = 10_000;
const PORT_COUNT: u16 = 20_000;

/// A reserved port. No process can reserve it again until this value is dropped.
#[derive(Debug)]
pub struct Port {
    /// Where its server can listen.
    pub address: SocketAddr,
    _reservation: UdpSocket,
}

impl Port {
    /// Reserves a port on which nobody listens. A process tries all other ports before it uses one again, because
    /// clients of the earlier server may still call there.
    #[doc(hidden)]
    pub fn reserve() -> io::Result<Self> {
        // Processes that start one after the other, as parallel tests do, begin well apart.
        static NEXT: LazyLock<AtomicU32> = LazyLock::new(|| AtomicU32::new(std::process::id().wrapping_mul(64)));
        for _ in 0..PORT_COUNT {
            let next = NEXT.fetch_add(1, Ordering::Relaxed) % u32::from(PORT_COUNT);
            match Self::at(FIRST_PORT + u16::try_from(next).expect("the remainder is less than a u16")) {
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
                outcome => return outcome,
            }
        }
        Err(io::ErrorKind::AddrNotAvailable.into())
    }

    fn at(number: u16) -> io::Result<Self> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, number));
        let reservation = UdpSocket::bind(address)?;
        // The probe does not listen: a child that another thread starts just now would keep the listener for a moment.
        let probe = TcpSocket::new_v4()?;
        probe.set_reuseaddr(true)?;
        probe.bind(address)?;
        Ok(Self { address, _reservation: reservation })
    }
}
