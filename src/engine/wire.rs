//! Turns requests into calls of etcd, and its responses into replies. Sends nothing.
//!
//! No transaction sorts or filters by create revision: every member would read the whole queue while all other writes
//! wait.

use etcd_client::{
    Compare, CompareOp, DeleteResponse, GetOptions, GetResponse, KeyValue, PutOptions, ResponseHeader, SortOrder,
    SortTarget, Txn, TxnOp, TxnOpResponse, TxnResponse,
};

use super::messages::{EnterMode, Listed, Listing, NO_LIST_LIMIT, Op, Reply, Request, Selection};
use super::rule::Lane;
use super::value::Value;
use crate::kind::Kind;
use crate::name::{Key, Revision};
use crate::owner::{lease_beside_value, lease_of};

pub(crate) enum Call {
    Get(Vec<u8>, GetOptions),
    Delete(Vec<u8>),
    Txn(Txn),
}

pub(crate) enum Response {
    Get(GetResponse),
    Delete(DeleteResponse),
    Txn(TxnResponse),
}

/// The operations of a transaction that etcd has performed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Branch {
    Then,
    Otherwise,
}

impl Request {
    pub(super) fn encode(&self) -> Call {
        let get = |options| Call::Get(self.name.prefix().into(), options);
        let rewrite = || self.put(self.config.session_key.as_bytes(), self.config.session_key_value.as_bytes());
        match &self.op {
            Op::Enter { key, value, mode } => Call::Txn(self.enter(key, value, *mode)),
            Op::Peek { limit } => get(self.range(*limit)),
            Op::PutSessionKey => Call::Txn(Txn::new().and_then([rewrite()])),
            Op::CheckKind => get(GetOptions::new().with_prefix()),
            Op::List(selection) => get(self.select(selection)),
            Op::ListPart(selection, digits) => {
                let part = self.name.part(self.config.lease, *digits);
                Call::Get(part.start, self.select(selection).with_range(part.end))
            }
            Op::Probe(keys) | Op::Check(keys) => {
                let options = (!self.reads_values()).then(|| GetOptions::new().with_keys_only());
                let gets = keys.iter().map(|key| TxnOp::get(key.to_vec(), options.clone()));
                Call::Txn(Txn::new().and_then(gets.collect::<Vec<_>>()))
            }
            Op::ListOwn(lane) => {
                let own = self.name.own(lane.prefix(), self.config.lease);
                Call::Get(own.to_vec(), GetOptions::new().with_prefix().with_keys_only())
            }
            // Faster than a transaction.
            Op::Leave { keys, voids: false } if keys.len() == 1 => Call::Delete(keys[0].to_vec()),
            Op::Leave { keys, voids } => {
                let deletes = keys.iter().map(|key| TxnOp::delete(key.to_vec(), None));
                Call::Txn(Txn::new().and_then(deletes.chain(voids.then(rewrite)).collect::<Vec<_>>()))
            }
        }
    }

    /// Returns `None` if the response is incomplete.
    pub(super) fn decode(&self, response: &Response) -> Option<Reply> {
        let revision = |header: Option<&ResponseHeader>| header.map(ResponseHeader::revision);
        match response {
            Response::Get(get) => {
                let as_of = self.selection().and_then(|selection| selection.as_of);
                Some(Reply::Listed(self.listing(get, as_of.or(revision(get.header()))?)))
            }
            Response::Delete(one) => {
                Some(Reply::Written { at: revision(one.header())?, existed: vec![one.deleted() > 0] })
            }
            Response::Txn(txn) => {
                let branch = if txn.succeeded() { Branch::Then } else { Branch::Otherwise };
                self.decode_txn(revision(txn.header())?, branch, txn.op_responses())
            }
        }
    }

    /// Does the same with the responses to the request's operations in a transaction at the revision `at`.
    pub(super) fn decode_txn(&self, at: Revision, branch: Branch, responses: Vec<TxnOpResponse>) -> Option<Reply> {
        let mut ranges = Vec::new();
        let mut existed = Vec::new();
        for response in responses {
            match response {
                TxnOpResponse::Get(get) => ranges.push(get),
                TxnOpResponse::Delete(delete) => existed.push(delete.deleted() > 0),
                _ => {}
            }
        }
        let listing = |index: usize| ranges.get(index).map(|range| self.listing(range, at));
        Some(match &self.op {
            Op::Enter { .. } if branch == Branch::Then => Reply::Entered { created: at, at, listing: listing(0) },
            // The other branch of `enter` reads the own key, the session key, and perhaps a list.
            Op::Enter { .. } => match (ranges.first()?.kvs(), ranges.get(1)?.kvs()) {
                ([own], _) => Reply::Entered { created: own.create_revision(), at, listing: listing(2) },
                (_, [found]) if found.mod_revision() == self.session_key_revision => Reply::Listed(listing(2)?),
                (_, found) => Reply::Voided(found.first().map(KeyValue::mod_revision)),
            },
            Op::Probe(keys) | Op::Check(keys) if keys.len() != ranges.len() => return None,
            Op::Probe(_) | Op::Check(_) => {
                let keys: Vec<_> = ranges.iter().flat_map(|range| self.listing(range, at).keys).collect();
                Reply::Listed(Listing { at, length: keys.len(), keys, cut: None })
            }
            Op::Leave { keys, .. } if keys.len() != existed.len() => return None,
            _ => Reply::Written { at, existed },
        })
    }

    fn enter(&self, key: &Key, value: &[u8], mode: EnterMode) -> Txn {
        let mut conditions = vec![self.session_key_is_unchanged()];
        conditions.extend(self.may_enter(key, mode));
        let find = |key: &[u8]| TxnOp::get(key, Some(GetOptions::new().with_keys_only()));
        let mut otherwise = vec![find(key), find(self.config.session_key.as_bytes())];
        match mode {
            // A try is decided by this reply, also if an earlier request has created its key.
            EnterMode::Listing(NO_LIST_LIMIT) => otherwise.push(self.list(NO_LIST_LIMIT)),
            EnterMode::IfNoneAfter(_) => otherwise.push(self.list_holders()),
            EnterMode::Listing(_) | EnterMode::WithoutList => {}
        }
        Txn::new().when(conditions).and_then(self.list_and_put(key, value, mode)).or_else(otherwise)
    }

    pub(super) fn session_key_is_unchanged(&self) -> Compare {
        Compare::mod_revision(self.config.session_key.as_bytes(), CompareOp::Equal, self.session_key_revision)
    }

    /// Returns the conditions of [`Op::Enter`], apart from the session key.
    pub(super) fn may_enter(&self, key: &Key, mode: EnterMode) -> Vec<Compare> {
        let is_new = Compare::create_revision(key.to_vec(), CompareOp::Equal, 0);
        let EnterMode::IfNoneAfter(known) = mode else { return vec![is_new] };
        let none_after =
            Compare::create_revision(self.name.prefix(), CompareOp::Less, known + 1).with_range(self.end());
        // An empty queue does not have the key either. With one condition each, 64 tries fit into a transaction.
        if known == 0 && self.rule.is_exclusive() { vec![none_after] } else { vec![is_new, none_after] }
    }

    /// Returns what [`Op::Enter`] does if its conditions are true.
    pub(super) fn list_and_put(&self, key: &Key, value: &[u8], mode: EnterMode) -> Vec<TxnOp> {
        let put = self.put(key, value);
        match mode {
            EnterMode::WithoutList => vec![put],
            EnterMode::Listing(limit) => vec![self.list(limit), put],
            // The condition has read the same keys.
            EnterMode::IfNoneAfter(_) => vec![self.list(NO_LIST_LIMIT), put],
        }
    }

    /// Lists enough keys to show that a try has no room.
    pub(super) fn list_holders(&self) -> TxnOp {
        self.list(self.rule.holders_and(1))
    }

    fn list(&self, limit: usize) -> TxnOp {
        TxnOp::get(self.name.prefix(), Some(self.range(limit)))
    }

    fn put(&self, key: &[u8], value: &[u8]) -> TxnOp {
        TxnOp::put(key, value, Some(PutOptions::new().with_lease(self.config.lease)))
    }

    /// Returns the end of the keys that the rule waits for.
    fn end(&self) -> Vec<u8> {
        match self.rule.waits_for() {
            [Lane::Plain] => [self.name.prefix(), Lane::Readers.prefix()].concat().into(),
            _ => self.name.end(),
        }
    }

    /// The values of candidates decide nothing, and may be large.
    fn reads_values(&self) -> bool {
        self.rule.kind != Kind::Election && self.selection().is_none_or(|selection| selection.values)
    }

    fn selection(&self) -> Option<&Selection> {
        match &self.op {
            Op::List(selection) | Op::ListPart(selection, _) => Some(selection),
            _ => None,
        }
    }

    fn range(&self, limit: usize) -> GetOptions {
        let options = GetOptions::new().with_range(self.end()).with_limit(i32::try_from(limit).unwrap_or(0).into());
        if self.reads_values() { options } else { options.with_keys_only() }
    }

    fn select(&self, &Selection { until, limit, as_of, .. }: &Selection) -> GetOptions {
        let options = self.range(limit).with_revision(as_of.unwrap_or(0));
        if limit == NO_LIST_LIMIT {
            return options;
        }
        options.with_max_create_revision(until).with_sort(SortTarget::Create, SortOrder::Descend)
    }

    pub(super) fn listing(&self, range: &GetResponse, at: Revision) -> Listing {
        let listed = |kv: &KeyValue| {
            let value = Value::parse(kv.value());
            Listed {
                key: kv.key().into(),
                created: kv.create_revision(),
                lease: if self.reads_values() { lease_beside_value(kv) } else { lease_of(kv) },
                stated: value.as_ref().map(Value::stated),
                seal: value.filter(|_| self.config.is_direct).and_then(Value::into_seal),
            }
        };
        Listing {
            at,
            keys: range.kvs().iter().filter(|kv| self.name.is_direct(kv.key())).map(listed).collect(),
            cut: range.kvs().last().filter(|_| range.more()).map(KeyValue::create_revision),
            length: usize::try_from(range.count()).unwrap_or(0),
        }
    }
}
