//! Clock skew injection: a small preloaded library (`clock.c`) shifts a member's wall clock by the number of seconds in
//! a file.
//!
//! The monotonic clock is not affected. Neither are programs that call the kernel directly, such as those in Go.
//! (libfaketime covers more programs, but hangs in those with their own allocator.)
//!
//! Always holds: a jump counts only if the member was seen to report the shifted time.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use jiff::Timestamp;
use pintle_base::clock;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const SOURCE: &str = include_str!("clock.c");
/// How far a clock jumps, in seconds.
pub const HOUR: i64 = 3600;
/// Time within which a member must report the new time.
const SEEN: Duration = Duration::from_secs(5);
const ASK: Duration = Duration::from_secs(1);

/// Whether members can have such clocks here.
pub fn are_possible() -> bool {
    let compiler = Command::new("cc").arg("--version").stdout(Stdio::null()).stderr(Stdio::null()).status();
    compiler.is_ok_and(|status| status.success())
}

/// The clock of a member.
pub struct Clock {
    library: PathBuf,
    file: PathBuf,
}

impl Clock {
    /// Creates a clock without an offset. Its files start with `path`.
    ///
    /// # Errors
    /// If there is no C compiler, or a file cannot be written.
    pub fn new(path: &Path) -> Result<Self> {
        let (source, library) = (path.with_extension("c"), path.with_extension("so"));
        fs::write(&source, SOURCE).with_context(|| format!("write {}", source.display()))?;
        let output = Command::new("cc").args(["-O2", "-shared", "-fPIC", "-o"]).arg(&library).arg(&source).output();
        let output = output.context("run cc, the C compiler")?;
        if !output.status.success() {
            bail!("compile {}: {}", source.display(), String::from_utf8_lossy(&output.stderr).trim());
        }
        let clock = Self { library, file: path.with_extension("clock") };
        clock.set(0).map(|()| clock)
    }

    /// The environment variables that a process needs to use this clock.
    pub fn environment(&self) -> [(&'static str, &Path); 2] {
        [("LD_PRELOAD", &self.library), ("PINTLE_JEPSEN_CLOCK", &self.file)]
    }

    /// Sets the clock's offset in seconds, which may be negative.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn set(&self, seconds: i64) -> Result<()> {
        // Write in place: the member reads this very file.
        let file = File::options().create(true).truncate(false).write(true).open(&self.file);
        let written = file.and_then(|file| file.write_all_at(&seconds.to_ne_bytes(), 0));
        written.with_context(|| format!("write {}", self.file.display()))
    }
}

/// Waits until the member at `address` reports a time with about this offset, and returns that as evidence.
///
/// # Errors
/// On timeout.
pub async fn tells(address: &str, seconds: i64) -> Result<String> {
    reports(address, seconds, || date(address)).await
}

/// Like [`tells`], with another way to read the member's time.
pub(crate) async fn reports<F>(address: &str, seconds: i64, read: impl Fn() -> F) -> Result<String>
where
    F: Future<Output = Result<Timestamp>>,
{
    let deadline = clock::now() + SEEN;
    loop {
        let reported = clock::timeout(ASK, read()).await;
        if let Ok(Ok(reported)) = &reported
            && reported.duration_since(Timestamp::now()).as_secs().abs_diff(seconds) < 60
        {
            return Ok(format!("its clock says {reported}"));
        }
        if clock::now() > deadline {
            bail!("{address} does not report the shifted time: {reported:?}");
        }
        clock::sleep(Duration::from_millis(50)).await;
    }
}

/// The time in the `Date` header of an HTTP response.
async fn date(address: &str) -> Result<Timestamp> {
    let mut stream = TcpStream::connect(address).await?;
    stream
        .write_all(format!("GET /health HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n").as_bytes())
        .await?;
    let mut response = String::new();
    stream.take(64 << 10).read_to_string(&mut response).await?;
    let date =
        response.lines().find_map(|line| line.split_once(": ").filter(|(name, _)| name.eq_ignore_ascii_case("date")));
    let (_, date) = date.context("the response has no date")?;
    Ok(jiff::fmt::rfc2822::parse(date)?.timestamp())
}
