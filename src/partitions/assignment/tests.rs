//! Replicas that act on what they saw a while ago, in random order, on queues as etcd keeps them.

use std::collections::BTreeMap;

use fastrand::Rng;

use super::*;

/// A member, by the order of joining.
type Id = usize;

#[derive(Clone, Default)]
struct Facts {
    members: BTreeMap<Id, u32>,
    /// For each partition the members in its queue: the first one holds.
    queues: Vec<Vec<Id>>,
}

impl Facts {
    fn claims(&self) -> Vec<Claims> {
        let ids: Vec<Id> = self.members.keys().copied().collect();
        let place = |id: &Id| ids.binary_search(id).ok();
        let claims = self
            .queues
            .iter()
            .map(|queue| Claims { holder: queue.first().and_then(place), newest: queue.iter().rev().find_map(place) });
        claims.collect()
    }

    fn assigned(&self) -> Vec<Option<Id>> {
        let ids: Vec<Id> = self.members.keys().copied().collect();
        let weights: Vec<u32> = self.members.values().copied().collect();
        assign(&weights, &self.claims()).into_iter().map(|member| Some(ids[member?])).collect()
    }

    fn holders(&self) -> Vec<Option<Id>> {
        self.queues.iter().map(|queue| queue.first().copied()).collect()
    }

    fn leave(&mut self, member: Id) {
        self.members.remove(&member);
        for queue in &mut self.queues {
            queue.retain(|id| *id != member);
        }
    }
}

struct Fleet {
    facts: Facts,
    /// What each replica last saw, and what it concluded.
    views: BTreeMap<Id, (Facts, Vec<Option<Id>>)>,
    /// How often a living member gave a partition to another one, and how often one without a holder was taken.
    moves: usize,
    random: Rng,
}

impl Fleet {
    /// A replica does a part of what it should, by what it last saw; returns whether there was anything to do.
    fn act(&mut self, me: Id) -> bool {
        let (view, assigned) = &self.views[&me];
        let mut acted = false;
        for (partition, assigned) in assigned.iter().copied().enumerate() {
            let queue = &mut self.facts.queues[partition];
            let place = queue.iter().position(|id| *id == me);
            let others = view.queues[partition].last().is_some_and(|last| *last != me);
            let wants = match place {
                None => assigned == Some(me),
                // A holder lets go once somebody else waits.
                Some(0) => assigned != Some(me) && others,
                Some(_) => assigned != Some(me),
            };
            if !wants {
                continue;
            }
            acted = true;
            if self.random.u8(..) < 40 {
                continue;
            }
            match place {
                None => {
                    self.moves += usize::from(queue.is_empty());
                    queue.push(me);
                }
                Some(place) => {
                    queue.remove(place);
                    self.moves += usize::from(place == 0 && !queue.is_empty());
                }
            }
        }
        acted
    }

    fn see(&mut self, me: Id) {
        self.views.insert(me, (self.facts.clone(), self.facts.assigned()));
    }

    fn settle(&mut self) {
        let ids: Vec<Id> = self.facts.members.keys().copied().collect();
        for round in 0.. {
            assert!(round < 300, "it does not settle");
            let mut acted = false;
            for _ in 0..ids.len() {
                let me = *self.random.choice(&ids).expect("somebody is there");
                // Whoever acts may have seen others act, or may not.
                if self.random.bool() {
                    self.see(me);
                }
                acted |= self.act(me);
            }
            if !acted && self.facts.assigned() == self.facts.holders() {
                return;
            }
        }
    }

    /// How many partitions have to move at least until shares are even.
    fn must_move(&self) -> usize {
        let count = self.facts.members.len();
        let mut has: Vec<usize> = vec![0; count];
        for holder in self.facts.claims().iter().filter_map(|claims| claims.holder) {
            has[holder] += 1;
        }
        has.sort_unstable_by(|one, other| other.cmp(one));
        let least = self.facts.queues.len() / count;
        let more = self.facts.queues.len() % count;
        let shares = (0..count).map(|member| least + usize::from(member < more));
        let lack = shares.zip(has).map(|(share, has)| share.saturating_sub(has));
        lack.sum()
    }
}

#[test]
fn fleets_settle_evenly_and_move_hardly_more_than_they_must() {
    for seed in 0..1_000 {
        let mut random = Rng::with_seed(seed);
        // Most are small, and some as large as they come.
        let scale = if seed % 100 == 0 { 10 } else { 1 };
        let partitions = random.usize(1..=100 * scale);
        let most = random.usize(1..=10 * scale);
        let facts = Facts { queues: vec![Vec::new(); partitions], ..Facts::default() };
        let mut fleet = Fleet { facts, views: BTreeMap::new(), moves: 0, random };
        for next in 0..6 {
            let grows = fleet.facts.members.len() <= 1 || fleet.random.bool();
            let mut joined = Vec::new();
            for change in 0..fleet.random.usize(1..=most.div_ceil(2)) {
                let ids: Vec<Id> = fleet.facts.members.keys().copied().collect();
                if grows && ids.len() < most {
                    let id = next * 1_000 + change;
                    fleet.facts.members.insert(id, 1);
                    joined.push(id);
                } else if !grows && ids.len() > 1 {
                    fleet.facts.leave(*fleet.random.choice(&ids).expect("several are there"));
                }
            }
            // Nobody acts before joins have paused.
            for id in joined {
                fleet.see(id);
            }
            let must = fleet.must_move();
            fleet.moves = 0;
            fleet.settle();
            let mut shares: BTreeMap<Id, usize> = fleet.facts.members.keys().map(|id| (*id, 0)).collect();
            for holder in fleet.facts.holders().iter().flatten() {
                *shares.get_mut(holder).expect("it is here") += 1;
            }
            let fewest = shares.values().min().copied();
            let most = shares.values().max().copied();
            assert!(most <= fewest.map(|fewest| fewest + 1), "seed {seed}: {shares:?}");
            let moves = fleet.moves;
            assert!(moves >= must && 5 * moves <= 6 * must, "seed {seed}: {moves} moves instead of {must}");
        }
    }
}

fn counts(members: usize, assigned: &[Option<usize>]) -> Vec<usize> {
    (0..members).map(|member| assigned.iter().filter(|assigned| **assigned == Some(member)).count()).collect()
}

#[test]
fn a_heavier_member_has_more() {
    let assigned = assign(&[1, 2, 1, 0], &[Claims::default(); 64]);
    assert_eq!(counts(4, &assigned), [16, 32, 16, 0]);
    assert_eq!(assign(&[0], &[Claims::default(); 2]), [None, None]);
    assert_eq!(assign(&[], &[Claims::default(); 2]), [None, None]);
    // No overflow, and nobody goes without what is left over.
    let assigned = assign(&[u32::MAX, u32::MAX, 1], &[Claims::default(); 1_001]);
    assert_eq!(counts(3, &assigned).iter().sum::<usize>(), 1_001);
}

#[test]
fn a_partition_that_moves_is_not_given_to_a_third() {
    // The second member asked for the partition of the first.
    let moving = Claims { holder: Some(0), newest: Some(1) };
    let kept = Claims { holder: Some(0), newest: Some(0) };
    let claims = [kept, moving, kept, moving, kept, kept];
    let assigned = assign(&[1, 1, 1], &claims);
    assert_eq!((assigned[1], assigned[3]), (Some(1), Some(1)));
    assert_eq!(counts(3, &assigned), [2, 2, 2]);
}
