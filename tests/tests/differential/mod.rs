//! Differential test: pintle's store and a real etcd get the same random operations, and must respond identically.
//!
//! A run is derived from a seed: [`generate`] produces steps, [`pair`] applies each to both systems and compares, and
//! [`permitted`] lists what may differ. A failing run prints its seed, the step, both responses and how to repeat it:
//!
//! - `PINTLE_DIFF_SEED=<seed>`: this seed (and the following ones, if operations are left)
//! - `PINTLE_DIFF_OPS=<count>`: total operations (50,000; `make differential` does 1,000,000)
//! - `PINTLE_DIFF_AUTH=1`: users and roles too
//! - `PINTLE_ETCD_DIR=<directory>`: this etcd in place of 3.5, as in `make etcd-versions`
//!
//! A seed reproduces only with the same reference etcd, because each step depends on its responses.

mod generate;
mod pair;
mod permitted;
mod step;
mod system;
mod twice;
mod watching;
mod world;

use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use generate::Generator;
use pair::{Difference, Pair, Seen};
use permitted::Reference;
use pintle_base::testing::skip;
use step::Step;
use system::Program;

/// The timeout for a response or an event.
const DEADLINE: Duration = Duration::from_secs(120);
/// Operations per seed; then both systems start from empty.
const STEPS: u64 = 6_250;
const OPERATIONS: u64 = 50_000;
/// Concurrent runs, so that one proceeds while another waits for responses.
const RUNS: usize = 4;
/// The number of preceding steps that a failure report shows.
const SHOWN: usize = 12;

#[test]
fn pintle_answers_as_etcd_does() {
    compare_with_installed_etcd(1, OPERATIONS);
}

/// The gate's part: one seed, which also has users and roles.
#[test]
fn sample_of_operations_matches_etcd() {
    compare_with_installed_etcd(0, STEPS);
}

fn compare_with_installed_etcd(first_seed: u64, operations: u64) {
    let path = match pintle_tests::etcd::real() {
        Ok(programs) => programs.join("etcd"),
        Err(why) => return skip(why),
    };
    let version = pintle_tests::ran(pintle_tests::etcd::command(&path).arg("--version")).ok();
    let series = [("3.5.", Reference::V3_5), ("3.6.", Reference::V3_6), ("3.7.", Reference::V3_7)];
    let found = series.into_iter().find(|(series, _)| version.starts_with(&format!("etcd Version: {series}")));
    compare(found.unwrap_or_else(|| panic!("an unknown etcd: {version}")).1, path, first_seed, operations);
}

#[test]
fn pintle_answers_as_etcd_3_4_does() {
    compare(Reference::V3_4, pintle_tests::tools().join("bookworm/usr/bin/etcd"), 1, OPERATIONS / 5);
}

fn compare(reference: Reference, path: PathBuf, first_seed: u64, operations: u64) {
    if !path.exists() {
        return skip(format!("{} is missing; `make setup` fetches it", path.display()));
    }
    let operations = number("PINTLE_DIFF_OPS").unwrap_or(operations);
    let first = number("PINTLE_DIFF_SEED").unwrap_or(first_seed);
    let forced = std::env::var("PINTLE_DIFF_AUTH").ok().map(|value| value == "1");
    // Every fourth run has users and roles, too; 3.4 lacks a call for it.
    let with_users = |seed: u64| forced.unwrap_or(reference != Reference::V3_4 && seed.is_multiple_of(4));
    let programs = Programs::new(path, reference);
    let seeds = operations.div_ceil(STEPS);
    let (next, failed, done) = (AtomicU64::new(0), AtomicBool::new(false), AtomicU64::new(0));
    let seen = Mutex::new(Seen::new());
    let began = Instant::now();
    let work = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        loop {
            let nth = next.fetch_add(1, Ordering::Relaxed);
            if nth >= seeds || failed.load(Ordering::Relaxed) {
                return Ok(());
            }
            let steps = STEPS.min(operations - nth * STEPS);
            let run = runtime.block_on(run(&programs, first + nth, steps, with_users(first + nth)));
            let responses = run.inspect_err(|_| failed.store(true, Ordering::Relaxed))?;
            for (response, count) in responses {
                *seen.lock().expect("no run panics with it").entry(response).or_default() += count;
            }
            done.fetch_add(steps, Ordering::Relaxed);
        }
    };
    let reports: Vec<String> = std::thread::scope(|scope| {
        let runs: Vec<_> = (0..RUNS).map(|_| scope.spawn(work)).collect();
        runs.into_iter().filter_map(|run| run.join().expect("a run does not panic").err()).collect()
    });
    assert!(reports.is_empty(), "{}", reports.join("\n\n"));
    for (response, count) in seen.into_inner().expect("no run panics with it") {
        println!("{count:>8} {response}");
    }
    for reason in permitted::reasons(reference) {
        println!("may differ: {reason}");
    }
    println!("{reference:?}: {} operations the same, in {:.1?}", done.into_inner(), began.elapsed());
}

struct Programs {
    ours: Program,
    theirs: Program,
    reference: Reference,
    /// The test that compares with it.
    test: &'static str,
}

impl Programs {
    fn new(path: PathBuf, reference: Reference) -> Self {
        // Safe here, because only responses are compared, not durability.
        const UNSAFE: &[&str] = &["--unsafe-no-fsync", "--bcrypt-cost=4"];
        let (theirs, test) = match reference {
            Reference::V3_5 | Reference::V3_6 | Reference::V3_7 => {
                (Program { name: "etcd", path, flags: UNSAFE }, "pintle_answers_as_etcd_does")
            }
            Reference::V3_4 => {
                (Program { name: "etcd 3.4", path, flags: &["--bcrypt-cost=4"] }, "pintle_answers_as_etcd_3_4_does")
            }
        };
        let ours = Program { name: "pintle", path: pintle_tests::pintle(), flags: &["--bcrypt-cost=4"] };
        Self { ours, theirs, reference, test }
    }
}

/// Runs one seed. The error is the report of the first difference.
async fn run(programs: &Programs, seed: u64, steps: u64, auth: bool) -> Result<Seen, String> {
    let mut pair = Pair::start(&programs.ours, &programs.theirs, programs.reference).await;
    let mut generator = Generator::new(seed, auth);
    let mut before: Vec<Step> = Vec::new();
    for at in 0..=steps {
        let step = if at == steps { Step::Sync } else { generator.next(&pair.world) };
        if let Err(difference) = pair.run(&step).await {
            return Err(report(programs, seed, at, auth, &difference, &before, &pair));
        }
        if before.len() == SHOWN {
            before.remove(0);
        }
        before.push(step);
    }
    Ok(pair.seen)
}

fn report(
    programs: &Programs,
    seed: u64,
    at: u64,
    auth: bool,
    difference: &Difference,
    before: &[Step],
    pair: &Pair,
) -> String {
    let before: Vec<String> = before.iter().map(|step| shorten(&format!("{step:?}"), 600)).collect();
    format!(
        "seed {seed}, step {at}: pintle and {} differ, at revision {} compacted at {}\nbefore:\n  {}\nstep: {}\n\
         pintle: {}\n{}: {}\nagain: {}PINTLE_DIFF_SEED={seed} PINTLE_DIFF_OPS={} scripts/cargo test --locked \
         --workspace --test blackbox -- --nocapture {}\n{}",
        programs.theirs.name,
        pair.world.revision,
        pair.world.compacted,
        before.join("\n  "),
        shorten(&difference.step, 6000),
        shorten(&difference.ours, 6000),
        programs.theirs.name,
        shorten(&difference.theirs, 6000),
        if auth { "PINTLE_DIFF_AUTH=1 " } else { "PINTLE_DIFF_AUTH=0 " },
        at + 1,
        programs.test,
        pair.logs(),
    )
}

fn shorten(text: &str, most: usize) -> String {
    match text.char_indices().nth(most) {
        Some((at, _)) => format!("{}… ({} bytes)", &text[..at], text.len()),
        None => text.to_owned(),
    }
}

fn number(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.replace('_', "").parse().unwrap_or_else(|_| panic!("{variable} is not a number: {text}")))
}
