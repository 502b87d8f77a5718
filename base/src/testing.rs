//! Support for the tests of every crate.

use std::fmt::Display;
use std::fs::OpenOptions;
use std::io::Write;

/// Records that the running test is skipped, wholly or in part, because this machine lacks something.
///
/// The test harness has no notion of a skip at run time and hides the output of a passing test. So the line goes to the
/// real standard error, and to the file that `PINTLE_SKIP_LOG` names, from which `scripts/test` counts skips.
///
/// Call it on the test's own thread, whose name is the name of the test.
///
/// # Panics
/// If the file cannot be written: an unrecorded skip would count as a pass.
pub fn skip(reason: impl Display) {
    let thread = std::thread::current();
    let test = thread.name().unwrap_or("unnamed");
    let reason = reason.to_string().replace(['\t', '\n'], " ");
    let _ = writeln!(std::io::stderr(), "SKIPPED {test}: {reason}"); // the file below is the record
    if let Some(path) = std::env::var_os("PINTLE_SKIP_LOG") {
        let file = OpenOptions::new().create(true).append(true).open(path);
        // One write, so that lines of concurrent tests do not mix.
        let written = file.and_then(|mut file| file.write_all(format!("{test}\t{reason}\n").as_bytes()));
        written.expect("record a skipped test in PINTLE_SKIP_LOG");
    }
}

/// Internal. Whether this run of the tests also asserts rates and latencies, as `make test-all` does.
#[doc(hidden)]
pub fn asserts_speed() -> bool {
    std::env::var_os("PINTLE_TEST_SPEED").is_some_and(|value| value == "1")
}

/// Internal. `assert!` for a condition that a slow or busy machine can break; it is checked only if
/// [`asserts_speed`]. The test needs other assertions, which always hold.
#[doc(hidden)]
#[macro_export]
macro_rules! assert_speed {
    ($($assertion:tt)*) => {
        if $crate::testing::asserts_speed() {
            assert!($($assertion)*);
        }
    };
}
