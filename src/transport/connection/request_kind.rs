//! The kinds of request that a member of etcd can fail apart.
//!
//! A follower whose disk stalls passes renewals on, but serves no read. One that cannot connect to etcd's leader serves
//! reads and writes, but no renewals. So an answer proves only that the member serves its own kind.

use prost::Message;

/// gRPC puts five bytes before each message.
pub(crate) const MESSAGE_PREFIX_BYTES: usize = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RequestKind {
    Read,
    /// All that goes through the log of Raft, also logins, but no grants.
    Write,
    Grant,
    Watch,
    Renewal,
    /// What else users send through the session's client. Some of these wait for long, so a read decides.
    Other,
}

/// As much of a transaction as shows whether it writes.
#[derive(Message)]
struct TxnOutline {
    #[prost(message, repeated, tag = "2")]
    success: Vec<OpOutline>,
    #[prost(message, repeated, tag = "3")]
    failure: Vec<OpOutline>,
}

#[derive(Message)]
struct OpOutline {
    #[prost(message, optional, tag = "1")]
    range: Option<()>,
}

impl RequestKind {
    /// Returns the kind of the request to `path` whose body begins with `body`.
    pub(crate) fn of(path: &str, body: &[u8]) -> Self {
        match path.strip_prefix("/etcdserverpb.").unwrap_or_default() {
            "KV/Range" => Self::Read,
            "KV/Txn" if only_reads(body) => Self::Read,
            "KV/Txn" | "KV/Put" | "KV/DeleteRange" => Self::Write,
            "Lease/LeaseGrant" => Self::Grant,
            "Lease/LeaseRevoke" | "Auth/Authenticate" => Self::Write,
            "Watch/Watch" => Self::Watch,
            "Lease/LeaseKeepAlive" => Self::Renewal,
            _ => Self::Other,
        }
    }

    /// Returns whether a request of this kind is a stream without an end, which its owner opens again if it breaks.
    pub(crate) fn is_stream(self) -> bool {
        matches!(self, Self::Watch | Self::Renewal)
    }

    /// Returns whether requests of this kind go through the log of Raft, in their order.
    pub(crate) fn is_proposal(self) -> bool {
        matches!(self, Self::Write | Self::Grant)
    }

    /// Returns whether only a member with a leader answers requests of this kind.
    pub(crate) fn needs_leader(self) -> bool {
        !matches!(self, Self::Watch | Self::Other)
    }

    pub(crate) fn plural(self) -> &'static str {
        match self {
            Self::Read => "reads",
            Self::Write => "writes",
            Self::Grant => "grants of leases",
            Self::Watch => "watches",
            Self::Renewal => "renewals",
            Self::Other => "requests",
        }
    }
}

/// etcd serves a transaction that consists of ranges as a read.
fn only_reads(body: &[u8]) -> bool {
    let Some(Ok(txn)) = body.get(MESSAGE_PREFIX_BYTES..).map(TxnOutline::decode) else { return false };
    txn.success.iter().chain(&txn.failure).all(|op| op.range.is_some())
}

#[cfg(test)]
mod tests {
    use etcd_client::proto::PbTxnRequest;
    use etcd_client::{Txn, TxnOp};

    use super::*;

    #[test]
    fn a_transaction_is_a_read_unless_a_branch_writes() {
        let get = || TxnOp::get("key", None);
        for (txn, kind) in [
            (Txn::new().and_then([get(), get()]).or_else([get()]), RequestKind::Read),
            (Txn::new().and_then([get(), TxnOp::put("key", "", None)]), RequestKind::Write),
            (Txn::new().and_then([get()]).or_else([TxnOp::delete("key", None)]), RequestKind::Write),
        ] {
            let body = [&[0; MESSAGE_PREFIX_BYTES][..], &PbTxnRequest::from(txn).encode_to_vec()].concat();
            assert_eq!(RequestKind::of("/etcdserverpb.KV/Txn", &body), kind);
        }
    }
}
