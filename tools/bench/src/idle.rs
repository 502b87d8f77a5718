//! `bench idle`: measures an idle cluster's resource usage, and checks that it keeps its leader.

use std::time::Duration;

use anyhow::{Result, bail};
use pintle_base::clock;
use serde_json::json;

use super::{Common, Target, usage, write_json};

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    common: Common,
    /// How long to measure
    #[arg(long, default_value_t = 30, value_name = "SECONDS")]
    seconds: u64,
}

/// How often the Raft term is checked.
const POLL: Duration = Duration::from_secs(1);

pub async fn run(args: Args) -> Result<()> {
    let target = Target::of(&args.common.name)?;
    target.within(measure(&target, &args)).await
}

async fn measure(target: &Target, args: &Args) -> Result<()> {
    eprintln!("measuring for {} s ...", args.seconds);
    let (term, before, started) = (target.term().await?, usage::read(target), clock::now());
    let (mut last, mut peak) = (term, before.clone());
    while started.elapsed() < Duration::from_secs(args.seconds) {
        clock::sleep(POLL).await;
        last = target.term().await?;
        for usage in usage::read(target) {
            if let Some(highest) = peak.iter_mut().find(|other| other.name == usage.name) {
                highest.memory_bytes = highest.memory_bytes.max(usage.memory_bytes);
            }
        }
    }
    let seconds = started.elapsed().as_secs_f64();
    let mut after = usage::read(target);
    for usage in &mut after {
        if let Some(highest) = peak.iter().find(|other| other.name == usage.name) {
            usage.memory_bytes = highest.memory_bytes;
        }
    }
    print!("{}", usage::lines(&before, &after, seconds));
    println!("{:<34} {}", "elections", last - term);
    let results = json!({
        "seconds": seconds, "term_before": term, "term_after": last,
        "processes": usage::summary(&before, &after, seconds),
    });
    write_json(args.common.json.as_deref(), &results)?;
    if last != term {
        bail!("the term moved from {term} to {last} with nothing wrong: see the servers' logs for why");
    }
    Ok(())
}
