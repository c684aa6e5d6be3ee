use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use seatrial::{Node, Result};

use crate::store::with_store;

#[derive(Clone, Copy, Debug)]
enum Failure {
    Kill,
    Pause,
    Partition,
}

/// Returns a failure and its victim, where `None` stands for the leader of the moment.
fn step() -> impl Strategy<Value = (Failure, Option<Node>)> {
    let failure = prop_oneof![Just(Failure::Kill), Just(Failure::Pause), Just(Failure::Partition)];
    (failure, proptest::option::of((1..=3u32).prop_map(Node)))
}

fn survive(steps: &[(Failure, Option<Node>)]) -> Result<()> {
    with_store(3, &[], |store| {
        for (n, &(failure, victim)) in (1..).zip(steps) {
            let node = victim.map_or_else(|| store.find_leader(), Ok)?;
            match failure {
                Failure::Kill => store.kill(node)?,
                Failure::Pause => store.pause(node)?,
                Failure::Partition => drop(store.partition(node)?),
            }
            store.find_leader_other_than(node)?;
            store.write(n..=n)?;
            match failure {
                Failure::Kill => store.restart(node)?,
                Failure::Pause => store.resume(node)?,
                Failure::Partition => store.heal_all()?,
            }
            store.expect(1..=n)?;
        }
        Ok(())
    })
}

/// Each case starts a cluster, so there are few. `PROPTEST_CASES` and `PROPTEST_RNG_SEED` select others.
fn config() -> ProptestConfig {
    let mut config = ProptestConfig { max_shrink_iters: 10, failure_persistence: None, ..ProptestConfig::default() };
    if std::env::var_os("PROPTEST_CASES").is_none() {
        config.cases = 2;
    }
    if std::env::var_os("PROPTEST_RNG_SEED").is_none() {
        config.rng_seed = RngSeed::Fixed(1);
    }
    config
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn writes_survive_random_failures_of_one_node(steps in prop::collection::vec(step(), 1..=4)) {
        survive(&steps)?;
    }
}
