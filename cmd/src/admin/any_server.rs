//! Gets the cluster's status from whichever server responds. The current context alone is not enough: its address may be
//! the virtual IP, which no server holds while there is no leader.

use anyhow::{Context, Result};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use pintle_cluster::health::CheckedStatus;
use pintle_common::admin_api;
use pintle_common::admin_client::refused;
use pintle_common::exit::{self, Exit};
use pintle_common::output::plain;
use pintle_diagnose::Refusal;

use crate::access::{Access, AccessArgs, SEE_STATUS};

/// Asks `current`, which was opened from `args`, and then the other servers. That `current` is unavailable is one of the
/// problems in the result.
pub(crate) async fn status(current: &Access, args: &AccessArgs) -> Result<CheckedStatus> {
    let failure = match request(current).await {
        Err(error) if exit::code(&error) == Exit::Unhealthy as i32 => error.to_string(),
        result => return result,
    };

    let ask = |other: AccessArgs| async move {
        let access = Access::open(&other).await?;
        let status = request(&access).await?;
        anyhow::Ok((access.context, status))
    };
    let mut responses: FuturesUnordered<_> = args.other_servers()?.into_iter().map(ask).collect();
    let mut failures = vec![failure.clone()];
    while let Some(response) = responses.next().await {
        match response {
            Ok((context, mut status)) => {
                status.findings.problems.push(format!("{failure}; this status is from --context {context}"));
                return Ok(status);
            }
            Err(error) => failures.push(format!("{error:#}")),
        }
    }

    let next = "Run `pintle status` without flags on a server's machine, where it needs no API.";
    Err(exit::with(Exit::Unhealthy, format!("{}\n{next}", failures.join("\n"))))
}

async fn request(access: &Access) -> Result<CheckedStatus> {
    let server = &access.server;
    let cause = match access.json(admin_api::ROOT.to_owned()).await {
        Ok(body) => return serde_json::from_value(body).context("decode the server's response"),
        Err(Refusal { code: 0, message }) => message.trim_end_matches(SEE_STATUS).to_owned(),
        Err(Refusal { code: 429, message }) => {
            format!("{server} has had no leader since it started, is still starting, or is overloaded: {message}")
        }
        Err(Refusal { code: 500.., message }) => format!("{server} fails: {message}"),
        Err(refusal) => return Err(refused(refusal)),
    };
    Err(exit::with(Exit::Unhealthy, plain(&cause)))
}
