//! `pintle dashboard`: opens the dashboard in a browser, as the kubeconfig's user.
//!
//! The browser has neither the cluster's CA nor the user's key. This command therefore listens on a loopback port and
//! proxies the requests ([`relay`]) of logged-in browsers ([`login`]). Invariants: the user's credentials never reach the
//! browser, and the login ends with the command.

mod login;
mod relay;

use std::net::Ipv4Addr;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use pintle_base::clock;
use pintle_base::task::Group;
use pintle_common::exit::{self, Exit};
use pintle_dashboard::{API, PAGE};
use pintle_diagnose::Source;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;

use self::login::Logins;
use self::relay::Relay;
use crate::access::{Access, AccessArgs};

/// The limit on concurrent connections. A browser opens six, plus one for each log and terminal.
const CONNECTIONS: usize = 256;
const LONGEST: Duration = Duration::from_secs(30 * 24 * 3600);

#[derive(clap::Args)]
pub struct DashboardArgs {
    /// Local port; default: any free one
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    port: u16,
    /// Time after which the login expires and this command exits
    #[arg(long, default_value = "8h", value_name = "TIME", value_parser = lifetime)]
    ttl: Duration,
    /// Print the URL without opening a browser
    #[arg(long)]
    no_open: bool,
    #[command(flatten)]
    access: AccessArgs,
}

fn lifetime(text: &str) -> Result<Duration, String> {
    pintle_common::durations::parse(text)
        .ok()
        .filter(|time| !time.is_zero() && *time <= LONGEST)
        .ok_or_else(|| "write a time up to 30d, such as 30m or 8h".to_owned())
}

pub async fn run(args: DashboardArgs) -> Result<()> {
    let access = Access::open(&args.access).await?;
    access.get(format!("{API}/overview")).await.or_else(|refusal| match refusal.code {
        429 => Ok(Vec::new()),
        401 => Err(exit::with(
            Exit::Failure,
            format!("{} refuses the kubeconfig's user; get a new one: pintle kubeconfig --merge", access.server),
        )),
        403 | 404 => Err(exit::with(
            Exit::NotFound,
            format!("{} has no dashboard: it is not pintle, or an older version", access.server),
        )),
        _ => Err(exit::with(Exit::Failure, refusal.message)),
    })?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, args.port)).await;
    let listener = listener.with_context(|| format!("listen at port {}; name another with --port", args.port))?;
    let (address, group) = (listener.local_addr()?, Group::new("dashboard"));
    pintle_common::signals::stop_on_signal(&group)?;
    // Use the wall clock, because the monotonic clock stops while a laptop sleeps.
    let end = clock::wall() + args.ttl;
    let logins = Logins::new(end, move |code| println!("http://{address}{PAGE}/#login={code}"))?;
    eprintln!(
        "The dashboard of {} is at this address, until Ctrl-C. Each address logs in one browser; the next is printed then.",
        access.server
    );
    let code = logins.announce();
    if !args.no_open {
        open(&format!("http://{address}{PAGE}/#login={code}"));
    }
    let context = serde_json::json!({"name": access.context, "namespace": access.client.default_namespace()});
    let relay = Arc::new(Relay { client: access.client, context, logins, group: group.clone() });
    let (stop, permits) = (group.token(), Arc::new(Semaphore::new(CONNECTIONS)));
    while clock::wall() < end {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = clock::sleep(Duration::from_millis(500)) => continue,
            () = stop.cancelled() => return Ok(()),
        };
        let (Ok((stream, _)), Ok(permit)) = (accepted, Arc::clone(&permits).try_acquire_owned()) else { continue };
        let relay = Arc::clone(&relay);
        group.spawn_until_stopped("browser", async move {
            let _ = stream.set_nodelay(true); // only reduces typing latency
            let service =
                service_fn(|request| async { Ok::<_, std::convert::Infallible>(relay.handle(request).await) });
            let served = hyper::server::conn::http1::Builder::new()
                .timer(TokioTimer::new())
                .serve_connection(TokioIo::new(stream), service)
                .with_upgrades()
                .await;
            if let Err(error) = served {
                tracing::debug!(%error, "a browser's connection broke");
            }
            drop(permit);
        });
    }
    eprintln!("The login has ended. For a new one: pintle dashboard");
    Ok(())
}

/// Opens `url` in the browser, if there is a desktop session.
fn open(url: &str) {
    if ["DISPLAY", "WAYLAND_DISPLAY"].iter().all(|name| std::env::var_os(name).is_none()) {
        return;
    }
    match Command::new("xdg-open").arg(url).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn() {
        Ok(mut opener) => drop(std::thread::spawn(move || opener.wait())),
        Err(error) => tracing::debug!(%error, "no browser was opened"),
    }
}
