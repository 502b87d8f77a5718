//! A run on a store: on members that it starts, on a local cluster, or on the user's own members.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use pintle_client::remote::tls;
use pintle_jepsen::cluster::Cluster;
use pintle_jepsen::evaluation::{Outcome, seconds};
use pintle_jepsen::guard::Guard;
use pintle_jepsen::login::{self, Login};
use pintle_jepsen::nodes::{Elsewhere, Program};
use pintle_jepsen::run::{Ran, RunConfig, System, execute};
use pintle_jepsen::wire::Security;
use pintle_jepsen::{disks, hosts, local, results};

use crate::args::RunArgs;
use crate::{FAILED, MISUSED, find_pintle, out_dir, seed, stop_on_signal};

pub async fn run(args: &RunArgs, pintle: Option<PathBuf>, guard: &Guard) -> Result<u8> {
    let systems = systems(args, pintle.clone(), guard).await?;
    let members = match systems.first() {
        Some(System::Elsewhere(elsewhere)) => elsewhere.endpoints.len(),
        _ => usize::from(args.members),
    };
    let seed = seed(args.seed);
    let configs: Vec<RunConfig> = systems.into_iter().map(|system| config(args, system, members, seed)).collect();
    let login = match check_usage(args, &configs).await {
        Ok(login) => login,
        Err(error) => {
            eprintln!("pintle-jepsen: {error}");
            return Ok(MISUSED);
        }
    };

    let command = args.again(seed, pintle.as_ref(), login.as_ref().map(Login::name));
    let out = out_dir(args.out.as_ref());
    std::fs::create_dir_all(&out).with_context(|| format!("create {}", out.display()))?;
    let stop = stop_on_signal();

    let mut runs: Vec<(Ran, PathBuf)> = Vec::new();
    for config in configs {
        let mut config = RunConfig { login: login.clone(), command: command.clone(), ..config };
        let name = config.system.name();
        let history = out.join(format!("{name}.jsonl"));
        let length = match runs.first() {
            Some((first, _)) => {
                config.repeat_faults_of(first);
                "the same faults".to_owned()
            }
            None => format!("{} of faults", seconds(args.time)),
        };
        println!("{name}, cluster size {members}, seed {seed}: {length}");

        let ran = execute(&config, &history, guard, stop.clone()).await;
        let broken = || format!("the run with {name} broke off; its history is {}", history.display());
        runs.extend(ran.with_context(broken)?);
    }
    let runs: Vec<_> = runs.iter().map(|(ran, history)| (ran, history.as_path())).collect();
    let judgements = results::write(&out, &runs, &args.expect)?;
    for ((ran, _), judgement) in runs.iter().zip(&judgements) {
        println!("{}: {}", ran.opening.system, judgement.sentence);
        let own = &ran.summary.commands;
        if own.runs > 0 {
            let outage = seconds(Duration::from_micros(own.longest_outage));
            println!("your command: {} of {} failed, longest outage {outage}", own.failed, own.runs);
        }
    }
    println!("report: {}", out.join("report.html").display());
    // etcd runs only for comparison: pintle's verdict decides.
    let decisive = if args.beside.is_some() { &judgements[..1] } else { &judgements[..] };
    let outcomes = || decisive.iter().map(|judgement| judgement.outcome);
    let worst = outcomes().find(|outcome| *outcome == Outcome::Violated).or_else(|| outcomes().max());
    Ok(worst.map_or(FAILED, Outcome::exit_code))
}

/// Checks that the faults are possible, and that the user's store lets the run in. Returns the login for it.
async fn check_usage(args: &RunArgs, configs: &[RunConfig]) -> Result<Option<Login>> {
    ensure!(args.nodes.is_none() || nix::unistd::geteuid().is_root(), "--nodes needs root, for real containers");
    for config in configs {
        config.schedule()?;
    }

    let store = match configs {
        [RunConfig { system: System::Elsewhere(store), .. }] if !args.endpoints.is_empty() => store,
        _ => return Ok(None),
    };
    let setting = |flag: &Option<String>, variable| flag.clone().or_else(|| std::env::var(variable).ok());
    let user = setting(&args.user, "ETCDCTL_USER").filter(|user| !user.is_empty());
    let password = setting(&args.password, "ETCDCTL_PASSWORD").filter(|password| !password.is_empty());
    ensure!(user.is_some() || args.password.is_none(), "--password needs --user or ETCDCTL_USER");
    // The variable may be meant for another store. This one may have no users, or know the client's certificate.
    if user.is_some() && args.user.is_none() && login::is_admitted_without(store).await? {
        eprintln!("warning: ETCDCTL_USER is not used, because the store needs no login");
        return Ok(None);
    }
    let login = user.map(|user| Login::new(&user, password.as_deref())).transpose()?;
    login::check(store, login.as_ref()).await?;
    Ok(login)
}

/// The systems under test: external members, or pintle and optionally an etcd for comparison.
async fn systems(args: &RunArgs, pintle: Option<PathBuf>, guard: &Guard) -> Result<Vec<System>> {
    if let Some(name) = &args.cluster {
        let cluster = Cluster { pintle: find_pintle(pintle)?, name: name.clone(), home: None };
        return Ok(vec![System::Elsewhere(local::members(&cluster).await?)]);
    }
    if !args.endpoints.is_empty() {
        // Accept URLs, as in ETCDCTL_ENDPOINTS.
        let plain = |endpoint: &String| endpoint.rsplit("://").next().unwrap_or(endpoint).to_owned();
        let (endpoints, security) = (args.endpoints.iter().map(plain).collect(), security(args)?);
        let (kill, start) = (args.kill.clone(), args.start.clone());
        let signals = kill.as_ref().is_some_and(|command| command.contains("SIGNAL"));
        let elsewhere = Elsewhere { endpoints, security, kill, start, signals, api: None };
        return Ok(vec![System::Elsewhere(elsewhere)]);
    }
    let able = |what: &str, tried: Result<()>| {
        tried.map_err(|error| println!("members have no {what} of their own: {error:#}")).is_ok()
    };
    let hosts = args.nodes.is_none() && able("hosts", hosts::check());
    let disks = able("disks", disks::check(guard.dir()));
    let programs = std::iter::once(Program::pintle(find_pintle(pintle)?)).chain(args.beside.clone().map(Program::etcd));
    Ok(programs.map(|program| System::Here { program, hosts, disks }).collect())
}

fn security(args: &RunArgs) -> Result<Security> {
    let Some(authority) = &args.cacert else { return Ok(Security::default()) };
    let read = |path: &PathBuf| std::fs::read(path).with_context(|| format!("read {}", path.display()));
    let authority = read(authority)?;
    let own = match (&args.cert, &args.key) {
        (Some(certificate), Some(key)) => Some((read(certificate)?, read(key)?)),
        _ => None,
    };
    let own = own.as_ref().map(|(certificate, key)| (certificate.as_slice(), key.as_slice()));
    Ok(Security(Some(tls::client_config(&authority, own)?)))
}

/// The parameters of a run, without its login and the command line that names it.
fn config(args: &RunArgs, system: System, members: usize, seed: u64) -> RunConfig {
    RunConfig {
        system,
        members,
        heartbeat: args.heartbeat_interval,
        election: args.election_timeout,
        time: args.time,
        fault_count: None,
        rate: args.rate,
        value_bytes: args.value_bytes as usize,
        seed,
        faults: args.faults.clone(),
        command: String::new(),
        own: args.own.clone(),
        login: None,
        nodes: args.nodes.map(usize::from),
        previous: args.previous.clone(),
        is_comparison: args.beside.is_some(),
        expect: args.expect.clone(),
        conditions: args.conditions.unwrap_or_default(),
    }
}
