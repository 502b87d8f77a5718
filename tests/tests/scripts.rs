//! The scripts behind `make`: on a tiny workspace, and with package managers that only record their arguments.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::PathBuf;
use std::process::Command;

use pintle_tests::{Ran, home, ran, root};
use tempfile::TempDir;

const GIT: &str = "GIT_CONFIG_GLOBAL=/dev/null git -c user.name=test -c user.email=test@example.com";

/// A copy of the scripts, with a cache directory of its own.
struct Checkout(TempDir);

impl Checkout {
    fn new() -> Self {
        let checkout = Self(home());
        let sources = ["scripts", "Cargo.lock", "rust-toolchain.toml"].map(|name| root().join(name));
        ran(Command::new("cp").arg("-r").args(sources).arg(checkout.0.path())).ok();
        checkout
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        let path = self.path(name);
        fs::create_dir_all(path.parent().expect("a directory")).expect("create a directory");
        fs::write(&path, text).expect("write a file");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).expect("make it executable");
    }

    /// Runs a shell line without the settings of the run that this test is part of.
    fn run(&self, line: &str) -> Ran {
        let mut command = Command::new("timeout");
        command.args(["--kill-after=5", "300", "bash", "-c", line]).current_dir(self.0.path());
        let inherited = ["CARGO_TARGET_DIR", "CARGO_BUILD_BUILD_DIR", "RUSTC_WORKSPACE_WRAPPER", "ROCKSDB_LIB_DIR"];
        for name in inherited.into_iter().chain(["ROCKSDB_COMPILE", "PINTLE_BINARY", "PINTLE_TOOLS", "TEST_ONLY"]) {
            command.env_remove(name);
        }
        for name in
            ["TEST_NAME", "TEST_ALL", "PINTLE_TEST_SPEED", "CARGO_INCREMENTAL", "PINTLE_COMMIT", "SOURCE_DATE_EPOCH"]
        {
            command.env_remove(name);
        }
        // The tests show what a developer gets. Where this is set, Cargo does not compile incrementally.
        command.env_remove("CI");
        // In a git hook, these name the developer's own repository.
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("GIT_")) {
            command.env_remove(name);
        }
        ran(command.env("XDG_CACHE_HOME", self.path("cache")))
    }

    /// Makes this a workspace with the binary `pintle` and the library `store`.
    fn tiny_workspace(&self, main: &str) {
        let manifest = |name| format!("[package]\nname = \"{name}\"\nversion = \"0.2.0\"\nedition = \"2024\"\n");
        self.write("Cargo.toml", "[workspace]\nresolver = \"3\"\nmembers = [\"cmd\", \"store\"]\n");
        self.write("cmd/Cargo.toml", &manifest("pintle"));
        self.write("cmd/src/main.rs", main);
        self.write("store/Cargo.toml", &manifest("pintle-store"));
        self.write("store/src/lib.rs", "");
        self.run("cargo generate-lockfile --offline").ok();
    }

    /// Fills `bin` with basic programs, but no compiler and no package manager.
    fn bare_machine(&self) {
        self.write("bin/sudo", "#!/bin/sh\nexec \"$@\"\n");
        self.write("bin/cargo", "");
        for program in "bash cat cp dirname env getconf id install mktemp realpath rm sed tail uname".split(' ') {
            let found = self.run(&format!("type -P {program}")).ok();
            symlink(found.trim(), self.path("bin").join(program)).expect("link a program");
        }
    }

    fn setup_build(&self) -> Ran {
        self.run("PATH=$PWD/bin LIBCLANG_PATH=/present scripts/setup build")
    }
}

/// Has a compiler and make, but no Maven.
const PACKAGE_MANAGER: &str = r#"#!/bin/sh
echo "$*" >> calls
case $* in update*) exit 0 ;; *maven*) echo "no such package"; exit 1 ;; esac
for program in cc c++ make unzip; do cp bin/cargo bin/$program; done
"#;

#[test]
fn building_installs_only_build_tools_and_goes_on_without_optional_ones() {
    for (programs, compiler) in [(["apt-get", "dpkg"], "g++"), (["dnf", "rpm"], "gcc-c++")] {
        let checkout = Checkout::new();
        checkout.bare_machine();
        for program in programs {
            checkout.write(&format!("bin/{program}"), PACKAGE_MANAGER);
        }
        let first = checkout.setup_build();
        assert!(first.stderr.contains("going on without mvn (package maven)"), "{first:?}");
        assert!(first.stderr.contains("RocksDB will be compiled"), "{first:?}");
        assert_eq!(first.ok(), format!("setup: installing with {}: gcc {compiler} make maven unzip\n", programs[0]));

        fs::remove_file(checkout.path("calls")).expect("the package manager ran");
        assert_eq!(checkout.setup_build().ok(), "");
        assert!(!checkout.path("calls").exists(), "the next build does not run the package manager");
    }
}

#[test]
fn without_a_known_package_manager_the_missing_programs_are_named() {
    let checkout = Checkout::new();
    checkout.bare_machine();
    let setup = checkout.setup_build();
    assert!(setup.code == 2 && setup.stderr.contains("c++ (package g++) is missing; this script knows"), "{setup:?}");
}

/// Stands in for `sleep`. Other crates take an hour; then one file of RocksDB is compiled every two minutes.
const SLOW_BUILD: &str = r#"#!/bin/bash
now=$(cat clock)
case $now in
1000) now=4600 ;;
4840) touch finished && exit 1 ;;
*) now=$((now + 120)) ;;
esac
echo "$now" > clock
touch "target/debug/build/librocksdb-sys/0/out/$now.o"
"#;

#[test]
fn rocksdb_progress_ignores_other_crates_and_an_interrupted_build() {
    let checkout = Checkout::new();
    checkout.write("Cargo.lock", "name = \"librocksdb-sys\"\nversion = \"1+2\"\n");
    let sources: Vec<String> = (0..10).map(|index| format!("{index}.cc")).collect();
    checkout.write("cargo/registry/src/index/librocksdb-sys-1+2/rocksdb_lib_sources.txt", &sources.join("\n"));

    let interrupted = "target/debug/build/librocksdb-sys/0/out/interrupted.o";
    checkout.write(interrupted, "");
    checkout.run(&format!("touch -d @500 {interrupted}")).ok();

    checkout.write("clock", "1000");
    checkout.write("bin/date", "#!/bin/sh\ncat clock\n");
    checkout.write("bin/sleep", SLOW_BUILD);
    checkout.write("bin/cargo", "#!/bin/sh\nuntil [ -e finished ]; do /bin/sleep 0.05; done\n");

    let build = checkout.run("PATH=$PWD/bin:$PATH CARGO_HOME=$PWD/cargo scripts/build");
    let reports: Vec<&str> = build.stderr.lines().filter_map(|line| line.strip_prefix("build: RocksDB: ")).collect();
    let expected = [
        "1 of 10 files compiled",
        "2 of 10 files compiled, about 17 min left",
        "3 of 10 files compiled, about 15 min left",
    ];
    assert_eq!(reports, expected, "{build:?}");
    build.ok();
}

const TINY_MAIN: &str = r#"fn main() { print!("{}", cfg!(debug_assertions)); }"#;
const TINY_TESTS: &str = r#"
#[test]
fn runs_the_test_build() {
    let output = std::process::Command::new(std::env::var("PINTLE_BINARY").unwrap()).output().unwrap();
    assert_eq!(output.stdout, b"true");
}

#[test]
fn lacks_something() {
    std::fs::write(std::env::var("PINTLE_SKIP_LOG").unwrap(), "lacks_something\tneeds a tape drive\n").unwrap();
}

#[test]
#[ignore = "too slow"]
fn is_ignored() {}
"#;

#[test]
fn tests_leave_the_built_binary_alone_and_report_their_skips() {
    let checkout = Checkout::new();
    checkout.tiny_workspace(TINY_MAIN);
    checkout.write("cmd/tests/tiny.rs", TINY_TESTS);
    checkout.run("scripts/build --release").ok();
    assert!(checkout.run("scripts/skips list test").fails().contains("make test has not run"));

    let tested = checkout.run("scripts/test").ok();
    assert!(tested.contains("cmd/tiny (2 skipped): 2 passed"), "{tested}");
    assert_eq!(checkout.run("target/release/pintle").ok(), "false", "still the build for users");
    assert_eq!(
        checkout.run("scripts/skips list test").ok(),
        "2 skipped, wholly or in part:\n  cmd/tiny is_ignored: ignored, too slow\n  \
         cmd/tiny lacks_something: needs a tape drive\n"
    );

    checkout.write("expected", "# A comment.\n\ncmd/tiny is_ignored\ncmd/tiny lacks\n");
    let refused = checkout.run("scripts/skips expect expected test").fails();
    assert!(refused.contains("not expected: cmd/tiny lacks_something") && !refused.contains("is_ignored"), "{refused}");
    checkout.write("expected", "cmd/tiny is_ignored\ncmd/tiny lacks_something # why\n");
    checkout.run("scripts/skips expect expected test").ok();

    checkout.run("TEST_ONLY=cmd/tiny TEST_NAME=runs scripts/test").ok();
    assert_eq!(checkout.run("scripts/skips list test").ok(), "0 skipped\n", "skips of the run before are forgotten");
}

#[test]
fn failed_check_fails_the_run_of_passing_suites() {
    let checkout = Checkout::new();
    checkout.tiny_workspace("fn main() {} #[test] fn passes() {}");
    checkout.run("scripts/test 'ls target/debug/pintle'").ok();

    let tested = checkout.run("scripts/test 'ls missing' true");
    assert!(tested.code == 1 && tested.stdout.contains("test: failed: ls missing"), "{tested:?}");
    assert!(tested.stdout.contains("cmd/unit: 1 passed"), "{tested:?}");
}

#[test]
fn parallel_commands_all_finish_and_one_failure_counts() {
    let checkout = Checkout::new();
    checkout.run("scripts/parallel true true").ok();

    let errors = checkout.run("scripts/parallel 'exit 255' 'sleep 1; touch finished'").fails();
    assert_eq!(errors.trim(), "failed: exit 255");
    assert!(checkout.path("finished").exists());
}

#[test]
fn long_tests_run_only_on_request() {
    let checkout = Checkout::new();
    checkout.tiny_workspace("fn main() {} #[test] fn fails() { panic!() }");
    checkout.write("store/src/lib.rs", "#[test] fn passes() {} #[test] fn slow_and_fails() { panic!() }");
    checkout.write("tests/long.txt", "# A comment.\n\ncmd/unit\nstore/unit slow\n");

    let short = checkout.run("scripts/test").ok();
    assert!(short.contains("store/unit: 1 passed"), "{short}");
    assert!(short.contains("left to make test-all: rates, latencies, and the 2 entries"), "{short}");

    for request in ["TEST_ALL=1", "TEST_ONLY=unit"] {
        let long = checkout.run(&format!("{request} scripts/test"));
        assert!(long.code == 1 && long.stdout.contains(" s, 2 failed"), "{long:?}");
    }
}

#[test]
fn one_test_compiles_only_its_crate_and_tolerates_warnings() {
    let checkout = Checkout::new();
    checkout.tiny_workspace("this does not compile");
    checkout.write("store/src/lib.rs", "fn unused() {} #[test] fn passes() {} #[test] fn fails() { panic!() }");

    let tested = checkout.run("TEST_ONLY=store/unit TEST_NAME=passes scripts/test").ok();
    assert!(tested.contains("1 passed"), "{tested}");
    assert!(tested.contains("left to make test-all: rates and latencies"), "{tested}");
    checkout.run("ls -d target/debug/incremental/pintle_store-*").ok();
    assert!(checkout.run("TEST_ONLY=store/unit TEST_NAME=typo scripts/test").fails().contains("no test has typo"));
    assert!(checkout.run("TEST_ONLY=typo scripts/test").fails().contains("there are: cmd/unit store/unit"));
}

#[test]
fn warnings_fail_the_lint_of_make_check_also_when_nothing_is_compiled() {
    let makefile = fs::read_to_string(root().join("Makefile")).expect("read the Makefile");
    let arguments = makefile.lines().find_map(|line| line.split_once("$(CARGO) clippy")).expect("the command").1;
    let checkout = Checkout::new();
    checkout.tiny_workspace(TINY_MAIN);
    checkout.write("store/src/lib.rs", "#[cfg(test)] fn unused() {}");

    for run in ["compiled", "cached"] {
        assert!(checkout.run(&format!("scripts/cargo clippy {arguments}")).fails().contains("never used"), "{run}");
    }
}

#[test]
fn each_module_of_the_black_box_binary_is_a_suite() {
    let checkout = Checkout::new();
    checkout.tiny_workspace(TINY_MAIN);
    checkout.write("cmd/tests/blackbox/main.rs", "mod other_tiny;\nmod tiny;\n");
    checkout.write("cmd/tests/blackbox/other_tiny.rs", "#[test] fn fails() { panic!() }");
    checkout.write("cmd/tests/blackbox/tiny.rs", TINY_TESTS);

    let tested = checkout.run("scripts/test");
    assert!(tested.stdout.contains("cmd/tiny (2 skipped): 2 passed"), "{tested:?}");
    assert!(tested.code == 1 && tested.stdout.contains("failed: cmd/other_tiny;"), "{tested:?}");
    assert!(checkout.run("scripts/skips list test").ok().contains("cmd/tiny lacks_something: needs"));
}

#[test]
fn black_box_test_outside_every_suite_fails_the_run() {
    let checkout = Checkout::new();
    checkout.tiny_workspace(TINY_MAIN);
    checkout.write("cmd/tests/blackbox/main.rs", "mod tiny;\n#[test] fn stray() {}");
    checkout.write("cmd/tests/blackbox/tiny.rs", TINY_TESTS);
    assert!(checkout.run("scripts/test").fails().contains("stray is in no suite"));

    checkout.write("cmd/tests/blackbox/undeclared.rs", "#[test] fn fails() { panic!() }");
    assert!(checkout.run("scripts/test").fails().contains("add the line `mod undeclared;`"));
}

#[test]
fn suite_that_exits_early_with_code_zero_fails() {
    let checkout = Checkout::new();
    checkout.tiny_workspace("fn main() {} #[test] fn exits() { std::process::exit(0) }");

    let tested = checkout.run("scripts/test");
    assert!(tested.code == 1 && tested.stdout.contains("exited before all of its 1 tests"), "{tested:?}");
}

#[test]
fn interrupt_stops_the_running_suite() {
    let checkout = Checkout::new();
    checkout
        .write("suite", "#!/bin/sh\nkill -INT $RUNNER\nfor second in $(seq 120); do sleep 1; done\necho finished\n");

    let interrupted = checkout.run("RUNNER=$$ exec scripts/run-test ./suite");
    assert!(matches!(interrupted.code, 130 | 143), "{interrupted:?}");
    assert_eq!(interrupted.stdout, "");
}

#[test]
fn test_all_asserts_speed_and_resumes_with_the_suites_that_have_not_passed() {
    let checkout = Checkout::new();
    checkout.tiny_workspace("fn main() {} #[test] fn passes() {}");
    checkout.write("cmd/tests/tiny.rs", "#[test] #[ignore] fn is_ignored() {}");
    checkout.write("store/src/lib.rs", r#"#[test] fn slow() { std::env::var("PINTLE_TEST_SPEED").unwrap_err(); }"#);
    checkout.write(".gitignore", "/target\n/cache\n");
    checkout.run("git init && scripts/test").ok();
    assert_eq!(checkout.run("TEST_ALL=1 scripts/test").code, 1);

    let resumed = checkout.run("TEST_ALL=1 scripts/test").stdout;
    for line in ["cmd/unit: passed in the last", "cmd/tiny (1 skipped): 0 passed", "failed: store/unit"] {
        assert!(resumed.contains(line), "{line}: {resumed}");
    }

    let selected = checkout.run("TEST_ALL=1 TEST_ONLY=cmd/unit scripts/test").ok();
    assert!(selected.contains("cmd/unit: 1 passed"), "a selected suite always runs: {selected}");

    checkout.write("data.txt", "a test may read this");
    let edited = checkout.run("TEST_ALL=1 scripts/test").stdout;
    assert!(edited.contains("cmd/unit: 1 passed"), "{edited}");
}

#[test]
fn rust_api_check_fails_on_removals_and_on_additions_that_are_not_hidden() {
    let checkout = Checkout::new();
    checkout.tiny_workspace(TINY_MAIN);
    checkout.write("tests/released/rust-api.txt", "");
    let check = |source: &str| {
        checkout.write("store/src/lib.rs", source);
        checkout.run("scripts/rust-api check")
    };
    checkout.write("store/src/lib.rs", "pub struct Old; #[doc(hidden)] pub fn internal() {}");
    checkout.run("scripts/rust-api record").ok();

    let hidden =
        "pub struct Old; impl Old { #[doc(hidden)] pub fn new() {} } #[doc(hidden)] pub mod a { pub fn b() {} }";
    check(hidden).ok();
    let added = check("pub struct Old; impl Old { pub fn new() {} }");
    assert!(added.code == 1 && added.stdout.contains("pintle_store::Old::new\n"), "{added:?}");
    let removed = check("");
    assert!(removed.code == 1 && removed.stdout.contains("now:      gone"), "{removed:?}");
}

#[test]
fn ci_run_locks_its_checkout_and_leaves_the_repository_of_a_hook_alone() {
    let checkout = Checkout::new();
    checkout.write(".ci/run", &fs::read_to_string(root().join(".ci/run")).expect("read .ci/run"));
    checkout.write("scripts/skips", "#!/bin/sh\n");
    checkout.write("Makefile", "setup check test timings:\n\t! flock --nonblock ../gate.lock true\n");
    checkout.run(&format!("git init -b main && git add . && {GIT} commit -m test")).ok();

    checkout.run("GIT_DIR=$PWD/.git .ci/run").ok();
    assert_eq!(checkout.run("git branch --show-current").ok(), "main\n");
}

#[test]
fn ci_run_fails_if_tests_leave_files_other_than_python_bytecode() {
    let checkout = Checkout::new();
    for name in [".ci/run", ".gitignore"] {
        checkout.write(name, &fs::read_to_string(root().join(name)).expect("read a file"));
    }
    checkout.write("scripts/skips", "#!/bin/sh\n");
    checkout.run("git init -b main && git add .").ok();
    let run_ci = |recipe: &str| {
        checkout.write("Makefile", &format!("setup check timings:\ntest:\n\t{recipe}\n"));
        checkout.run(&format!("git add Makefile && {GIT} commit -m test")).ok();
        checkout.run("PYTHONDONTWRITEBYTECODE=1 .ci/run")
    };

    run_ci("scripts/gen-reference.py --help && test -d scripts/lib/__pycache__").ok();

    let refused = run_ci("touch stray").fails();
    assert!(refused.contains("?? stray"), "{refused}");
}

#[test]
fn target_triple_is_refused_because_the_binary_would_be_stale() {
    let checkout = Checkout::new();
    checkout.tiny_workspace(TINY_MAIN);

    let refused = checkout.run("CARGO_BUILD_TARGET=$(rustc --print host-tuple) scripts/test").fails();
    assert!(refused.contains("unset CARGO_BUILD_TARGET"), "{refused}");
}

#[test]
fn rust_api_record_refuses_breaking_changes() {
    let checkout = Checkout::new();
    checkout.tiny_workspace(TINY_MAIN);
    checkout.write("tests/released/rust-api.txt", "");
    let changes = [
        ("pub fn a() {}", "pub fn a(_: u8) {}"),
        ("pub const fn b() {}", "pub fn b() {}"),
        ("pub trait C {}", "pub trait C: Clone {}"),
        ("impl C for String {}", ""),
        ("pub struct D<T>(T);", "pub struct D<T: Clone>(T);"),
        ("pub struct E; type Item = u8;", "pub struct E; type Item = u16;"),
        ("pub use std::time::Instant as F;", "pub use std::time::SystemTime as F;"),
    ];
    let iterator = "impl Iterator for E { type Item = Item; fn next(&mut self) -> Option<Item> { None } }";
    checkout.write("store/src/lib.rs", &(changes.map(|change| change.0).concat() + iterator));
    checkout.run("scripts/rust-api record").ok();

    checkout.write("store/src/lib.rs", &(changes.map(|change| change.1).concat() + iterator));
    for command in ["record", "check"] {
        let refused = checkout.run(&format!("scripts/rust-api {command}"));
        assert!(refused.code == 1 && refused.stdout.contains("rust-api: 7 of "), "{refused:?}");
    }
}

#[test]
fn make_builds_after_plain_cargo() {
    let checkout = Checkout::new();
    checkout.tiny_workspace(TINY_MAIN);
    checkout.write("Makefile", &fs::read_to_string(root().join("Makefile")).expect("read the Makefile"));

    checkout.run("cargo build").ok();
    let made = checkout.run("make -o setup-build build-dev");
    assert!(made.code == 0 && !made.stderr.contains("Compiling"), "{made:?}");
}

#[test]
fn the_version_follows_commits_and_edits() {
    let checkout = Checkout::new();
    checkout.tiny_workspace(r#"fn main() { print!(env!("PINTLE_VERSION")); }"#);
    checkout.write("cmd/build.rs", &fs::read_to_string(root().join("cmd/build.rs")).expect("read build.rs"));
    let version = || checkout.run("scripts/cargo run --quiet").ok();
    let commit = |date: &str| {
        checkout.run(&format!("GIT_COMMITTER_DATE={date} {GIT} commit --allow-empty -m test")).ok();
        checkout.run("git rev-parse HEAD").ok()[..8].to_owned()
    };
    checkout.run("git init && git add Cargo.* cmd store").ok();

    let first = commit("2026-01-02T03:04:05Z");
    assert_eq!(version(), format!("0.2.0+20260102030405.{first}"));
    let second = commit("2026-01-02T01:00:00-05:00");
    assert_eq!(version(), format!("0.2.0+20260102060000.{second}"));

    checkout.write("store/src/lib.rs", "// edited");
    assert!(version().ends_with(&format!(".{second}.dirty")));
    let named = checkout.run("PINTLE_COMMIT=0123456789 SOURCE_DATE_EPOCH=60 scripts/cargo run --quiet").ok();
    assert_eq!(named, "0.2.0+19700101000100.01234567");
}

#[test]
fn every_crate_is_tested_with_assertions_and_overflow_checks() {
    // The dev profile has both, and `"*"` stands for the dependencies only.
    let manifest = fs::read_to_string(root().join("Cargo.toml")).expect("read Cargo.toml");
    for line in manifest.lines().filter(|line| line.contains("debug-assertions") || line.contains("overflow-checks")) {
        assert!(line.starts_with("\"*\" = "), "{line}");
    }
}

/// The gate leaves out the long suites, so otherwise only the release's checks would notice.
#[test]
fn every_ignored_black_box_test_is_an_expected_skip() {
    let expected = fs::read_to_string(root().join(".ci/expected-skips")).expect("the expected skips");
    let this_binary = std::env::current_exe().expect("the test binary");
    let listed = ran(Command::new(this_binary).args(["--list", "--ignored"])).ok();

    let ignored: Vec<&str> = listed.lines().filter_map(|line| line.strip_suffix(": test")).collect();
    assert!(!ignored.is_empty(), "{listed}");
    for test in ignored {
        let name = format!("tests/{}", test.replacen("::", " ", 1));
        assert!(expected.lines().any(|line| line == name), "add to .ci/expected-skips: {name}");
    }
}
