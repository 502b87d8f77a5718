//! Two stores against two plain maps, under seeded scrapes, restarts, cuts, merges and exchanges.

use std::collections::BTreeSet;

use super::*;
use crate::series::Test;
use crate::tsdb::chunk::Codec;

#[derive(Default)]
struct Model {
    samples: BTreeMap<Labels, BTreeMap<Millis, u64>>,
    targets: BTreeMap<String, BTreeSet<Labels>>,
}

impl Model {
    fn put(&mut self, labels: &Labels, at: Millis, bits: u64) {
        let kept = self.samples.entry(labels.clone()).or_default().entry(at).or_insert(bits);
        *kept = std::cmp::max_by_key(*kept, bits, |&bits| (bits != Sample::STALE.to_bits(), bits));
    }

    fn select(&self, matchers: &[Matcher], time: RangeInclusive<Millis>) -> Found {
        let accepted =
            self.samples.iter().filter(|(labels, _)| matchers.iter().all(|m| m.accepts(labels.get(&m.name))));
        let within =
            |all: &BTreeMap<Millis, u64>| all.range(time.clone()).map(|(&at, &bits)| (at, bits)).collect::<Vec<_>>();
        accepted.map(|(labels, all)| (labels.clone(), within(all))).filter(|(_, found)| !found.is_empty()).collect()
    }
}

fn pick<T: Copy>(all: &[T]) -> T {
    all[rng::below(all.len() as u64) as usize]
}

fn value(kind: u64, at: Millis) -> f64 {
    match kind % 8 {
        0 => 7.0,
        1 => (at / HOUR) as f64 / 3.0,
        2 => (rng::below(1000) * 4096) as f64,
        3 => (at / 10 + rng::below(50) as i64) as f64 / 1e3,
        4 => (rng::below(1 << 40) as f64 - 1e9) / 1e9,
        5 => rng::below(20).saturating_sub(17) as f64,
        6 => pick(&[0.0, -0.0, f64::NAN, f64::INFINITY, f64::MIN, 5e-324, 9e15, -4e15, 0.1 + 0.2, 2.0, -2.0]),
        _ => f64::from_bits(rng::u64()),
    }
}

fn scrape(store: &Store, model: &mut Model, target: &str, at: Millis) {
    let (mut present, is_gone) = (BTreeSet::new(), rng::below(30) == 0);
    let fill = |scrape: &mut Scrape<'_>| {
        for kind in (0..8).filter(|kind| !is_gone && (kind % 2 == 0 || rng::below(12) > 0)) {
            let pod = format!("p{}", kind + (at / (3 * HOUR) % 5) as u64 * (kind % 3));
            let labels = [
                ("pod", &*pod),
                (NAME, ["a", "ab", "b"][kind as usize % 3]),
                ("job", target),
                ("kind", &"x".repeat(kind as usize)),
            ];
            let (own, value) = ((kind % 3 == 1).then(|| at - rng::below(999) as Millis), value(kind, at));
            scrape.add(&labels, own, value);
            model.put(&labels.into_iter().collect(), own.unwrap_or(at), value.to_bits());
            present.insert(labels.into_iter().collect());
        }
    };
    assert_eq!(
        store.tsdb.scrape(target, at, fill).expect("scraped"),
        ScrapeCounts { added: present.len(), refused: 0 }
    );
    for ended in model.targets.insert(target.to_owned(), present.clone()).unwrap_or_default().difference(&present) {
        model.put(ended, at, Sample::STALE.to_bits());
    }
}

fn matcher() -> Matcher {
    let test = match rng::below(2) {
        0 => Test::Equals(pick(&["", "a", "ab", "p2", "t0", "xx"]).to_owned()),
        _ => Test::pattern(pick(&["a.*", "p[1-4]", "|x", ".+"])).expect("pattern"),
    };
    Matcher { name: pick(&[NAME, "pod", "job", "kind", "none"]).to_owned(), test, is_negated: rng::below(3) == 0 }
}

fn compare(store: &Store, model: &Model, time: RangeInclusive<Millis>) {
    let matchers: Vec<_> = (0..rng::below(3)).map(|_| matcher()).collect();
    let want = model.select(&matchers, time.clone());
    assert_eq!(store.select(&matchers, time.clone()), want, "{matchers:?} in {time:?}");
    let mut found = BTreeSet::new();
    let mut each = |labels: &Labels| {
        assert!(found.insert(labels.clone()), "{labels} came twice");
        ControlFlow::Continue(())
    };
    store.tsdb.series(&matchers, time, &mut each).expect("listed");
    let ever = model.select(&matchers, Millis::MIN..=Millis::MAX);
    assert!(want.keys().all(|labels| found.contains(labels)) && found.iter().all(|labels| ever.contains_key(labels)));
    assert_eq!(store.tsdb.usage().series, model.targets.values().map(BTreeSet::len).sum::<usize>());
}

#[test]
fn stores_answer_as_plain_maps_do() {
    for seed in 0..4 {
        rng::seed(seed);
        let (mut stores, mut models) = ([(); 2].map(|()| Store::new(OPTIONS)), [(); 2].map(|()| Model::default()));
        let (mut now, mut merged) = (START, false);
        for _ in 0..400 {
            now += if rng::below(10) > 0 { ROUND } else { pick(&[SECOND, 31_007, 20 * MINUTE, 3 * HOUR]) };
            for (store, model) in stores.iter().zip(&mut models) {
                ["t0", "t1"].into_iter().for_each(|target| scrape(store, model, target, now));
            }
            let (one, from) =
                (rng::below(2) as usize, START + rng::below((now - START) as u64) as Millis / ROUND * ROUND);
            let to = from + pick(&[1, ROUND, HOUR, 2 * DAY]);
            match rng::below(20) {
                0 => {
                    stores[one].tsdb.maintain(now).expect("maintained");
                    stores[one].restart();
                    models[one].targets.clear();
                }
                1 => stores[one].cut(),
                2 => {
                    stores[one].import_from(&stores[1 - one], from..to);
                    for (labels, samples) in models[1 - one].select(&[], from..=to - 1) {
                        samples.into_iter().for_each(|(at, bits)| models[one].put(&labels, at, bits));
                    }
                }
                3..8 => compare(&stores[one], &models[one], from..=to),
                _ => stores[one].tsdb.maintain(now).expect("maintained"),
            }
            merged |= stores[one].tsdb.data.read().blocks.iter().any(|block| !block.summary.replaces.is_empty());
        }
        assert!(merged, "seed {seed} merged nothing");
        for (store, model) in stores.iter().zip(&models) {
            assert_eq!(store.all(), model.select(&[], Millis::MIN..=Millis::MAX), "seed {seed}");
        }
    }
}

#[test]
fn long_series_come_back_from_their_chunks_bit_for_bit() {
    rng::seed(1);
    for kind in 0..16 {
        let times = (0..3000).map(|round| START + round * ROUND + rng::below(kind / 8 * 900) as Millis);
        let samples: Vec<_> = times
            .map(|at| Sample { at, value: if rng::below(2000) == 0 { Sample::STALE } else { value(kind, at) } })
            .collect();
        let (mut codec, mut chunks) = (Codec::default(), Vec::new());
        codec.encode(&samples, &mut chunks);
        for part in [0..2999, 1023..1025, 1500..2500] {
            let mut found = Vec::new();
            codec.decode(&chunks, &(samples[part.start].at..samples[part.end].at), &mut found).expect("decoded");
            let bits =
                |all: &[Sample]| all.iter().map(|sample| (sample.at, sample.value.to_bits())).collect::<Vec<_>>();
            assert_eq!(bits(&found), bits(&samples[part]), "kind {kind}");
        }
    }
}
