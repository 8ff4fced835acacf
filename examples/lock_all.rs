//! Many tasks move money between three accounts at the same time. No money is lost, and there is no deadlock.
//!
//! Each transfer reads and writes two balances, so it locks both accounts. `lock_all` always locks them in the same
//! order. Otherwise a transfer from A to B and one from B to A could wait for each other. One transaction writes both
//! balances, and etcd refuses it if one of the locks is lost.
//!
//! ```text
//! cargo run --example lock_all
//! ETCD_ENDPOINTS=localhost:2379 cargo run --example lock_all    # with an etcd that runs already
//! ```

mod common;

use anyhow::Context;
use tenure::Session;
use tenure::etcd_client::{Client, Txn, TxnOp};
use tokio::task::JoinSet;

const ACCOUNTS: [&str; 3] = ["ann", "bob", "cleo"];

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let etcd = common::etcd().await?;
    let session = Session::connect(&etcd.endpoints).await?;
    let mut client = session.client();
    for account in ACCOUNTS {
        client.put(balance(account), "100", None).await?;
    }

    let mut transfers = JoinSet::new();
    for n in 0..30 {
        // In every direction between the three.
        let (from, to) = (ACCOUNTS[n % 3], ACCOUNTS[(n + 1 + n / 3 % 2) % 3]);
        transfers.spawn(transfer(session.clone(), client.clone(), from, to, 1 + n as i64));
    }
    while let Some(finished) = transfers.join_next().await {
        finished??;
    }

    let mut sum = 0;
    for account in ACCOUNTS {
        let has = read(&mut client, account).await?;
        println!("{account} has {has}");
        sum += has;
        client.delete(balance(account), None).await?;
    }
    session.close().await?;
    anyhow::ensure!(sum == 300, "{sum} is not what there was");
    Ok(())
}

async fn transfer(session: Session, mut client: Client, from: &str, to: &str, amount: i64) -> anyhow::Result<()> {
    let guards = session.lock_all([format!("examples/{from}"), format!("examples/{to}")]).await?;

    // If one of the locks is lost, `run` drops this.
    let (has, gets) =
        guards.run(async { anyhow::Ok((read(&mut client, from).await?, read(&mut client, to).await?)) }).await??;
    if has >= amount {
        let puts = [
            TxnOp::put(balance(from), (has - amount).to_string(), None),
            TxnOp::put(balance(to), (gets + amount).to_string(), None),
        ];
        guards.txn(Txn::new().and_then(puts)).await?;
        println!("{amount} from {from} to {to}");
    } else {
        println!("{amount} from {from} to {to}: there are {has}");
    }

    guards.unlock().await?;
    Ok(())
}

fn balance(account: &str) -> String {
    format!("examples/balance/{account}")
}

async fn read(client: &mut Client, account: &str) -> anyhow::Result<i64> {
    let found = client.get(balance(account), None).await?;
    let balance = found.kvs().first().context("there is no such account")?;
    Ok(balance.value_str()?.parse()?)
}
