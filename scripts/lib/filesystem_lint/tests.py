"""Plants violations in a small crate."""

import tempfile
import unittest
from pathlib import Path

from filesystem_lint.calls import Graph
from filesystem_lint.items import Items
from filesystem_lint.rules import Blocking, Rule, Walking

PRELUDE = """
use std::{fs, io};
use tokio::task::spawn_blocking;
mod disk;
fn helper() { disk::save(1) }
async fn offload<T>(label: String, work: impl FnOnce() -> T) -> T { spawn_blocking(work).await }
"""
DISK = """
pub use inner::store as save;
mod inner { pub fn store(value: u8) { std::fs::write("file", [value]); } }
pub struct Records;
impl Records {
    pub fn persist(&self, all: Map<u8, u8>) { Self::sync() }
    pub fn remove(&self, key: u8) { save(key) }
    fn sync() { super::helper() }
}
"""


def check(rule: type[Rule], source: str, *exceptions: str) -> list[str]:
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "lib.rs").write_text(PRELUDE + source)
        Path(directory, "disk.rs").write_text(DISK)
        items = Items({"pintle_node": Path(directory, "lib.rs")})
    found = rule(Graph(items), {f"pintle_node::{name}": "a reason" for name in exceptions}).check(items.functions)
    return [violation.message.replace("pintle_node::", "") for violation in found]


class Tests(unittest.TestCase):
    def rejects(self, rule: type[Rule], *sources: str) -> None:
        self.assertEqual([source for source in sources if not check(rule, source)], [])

    def accepts(self, rule: type[Rule], *sources: str) -> None:
        self.assertEqual([source for source in sources if check(rule, source)], [])

    def test_direct_calls(self) -> None:
        self.rejects(
            Blocking,
            "async fn f() { fs::read(p); }",
            "async fn f() { p.exists(); }",
            "async fn f() { tokio::fs::metadata(p).await; p.is_dir(); }",
            "async fn f() { paths.map(fs::remove_file); }",
            "async fn f() { use std::fs::File as Handle; Handle::open(p); }",
            "use nix::sys::statvfs::statvfs; async fn f() { statvfs(p); }",
            "async fn f() { rustix::fs::openat(d, p); }",
            "async fn f<'a>(p: &'a str) { g('\"', \"//\"); fs::read::<&str>(p); }",
        )

    def test_calls_through_helpers(self) -> None:
        [message] = check(Blocking, "async fn f() { helper() }")
        self.assertIn("helper → disk::inner::store → std::fs::write", message)
        self.rejects(
            Blocking,
            "async fn f() { any.persist(Map::<u8, u8>::new()); }",
            "async fn f(records: &disk::Records) { let same = records.clone(); same.remove(1); }",
            "struct S { all: Mutex<disk::Records> } impl S { async fn f(&self) { self.all.lock().remove(1); } }",
            "impl Store for S { fn put(&self) { helper() } } async fn f(store: &dyn Store) { store.put() }",
            "async fn f(all: Vec<disk::Records>) { all.iter().for_each(|one| one.remove(1)); }",
            "async fn f(any: Option<disk::Records>) { match any { Some(one) => one.remove(1) } }",
            "static ALL: LazyLock<u8> = LazyLock::new(|| helper()); async fn f() { ALL.clone() }",
            "async fn f() { option.unwrap_or_else(helper); }",
            "async fn f() { let helper = helper(); }",
            "async fn f() { fn nested() { helper() } nested() }",
            "mod m { use super::*; async fn f() { helper() } }",
            "mod m { use crate::disk; async fn disk() { disk::save(1) } }",
            "fn a() { b() } fn b() { a(); helper() } async fn f() { a() }",
        )

    def test_kinds_of_async_code(self) -> None:
        self.rejects(
            Blocking,
            "fn f() { group.spawn(async move { helper() }); }",
            "fn f() { let g = async |a, b| helper(); }",
            "fn f() { let g = || helper(); tokio::spawn(async move { g() }); }",
            "async fn f() { tokio::select! { () = tick() => helper() } }",
            "impl Drop for S { fn drop(&mut self) { helper() } }",
            "impl<T> Future for S<T> { fn poll(self: Pin<&mut Self>) { helper() } }",
            "#[cfg(test)] mod tests; async fn f() { helper() }",
        )

    def test_work_that_only_looks_offloaded(self) -> None:
        self.rejects(
            Blocking,
            "async fn f() { spawn_blocking(make_work(helper())).await }",
            "impl S { fn go(&self) -> impl Future { helper(); async {} } } async fn f() { tokio::spawn(s.go()); }",
            "async fn f() { offload(helper(), || ()).await }",
            "async fn f() { let work = || helper(); work(); spawn_blocking(work).await }",
            "async fn blocking(work: impl FnOnce()) { work() } async fn f() { blocking(|| helper()).await }",
            "async fn f() { tokio::task::block_in_place(|| helper()) }",
        )

    def test_offloaded_and_unrelated_code(self) -> None:
        self.accepts(
            Blocking,
            "async fn f() { spawn_blocking(move || helper()).await }",
            "async fn f() { offload(label, helper).await }",
            "async fn f() { let work = move || helper(); offload(label, work).await }",
            "fn start() { Builder::new().spawn(|| helper()); } async fn f() { start() }",
            "async fn f() { tokio::fs::File::open(p).await?.metadata().await }",
            "async fn f() { tokio::fs::metadata(p).await.is_ok_and(|found| found.is_dir()) }",
            "impl S { async fn persist(&self, all: u8) {} } async fn f() { Box::pin(s.persist(1)).await }",
            "async fn f(map: Map, helper: u8) { map.remove(helper); }",
            'async fn f() { r#"" helper()"#; /* helper() */ } // helper()',
            "#[cfg(test)] mod tests { async fn f() { super::helper() } }",
        )

    def test_recursive_walks_and_removals(self) -> None:
        self.rejects(
            Walking,
            "fn f() { fs::remove_dir_all(p); }",
            "use tokio::fs::remove_dir_all as clear; async fn f() { clear(p).await; }",
            "fn f(p: P) { for entry in fs::read_dir(p) { f(entry) } }",
            "fn list(p: P) { p.read_dir() } fn f(p: P) { list(p).map(g) } fn g(p: P) { f(p) }",
            "impl S { fn walk(&self, p: P) { rustix::fs::Dir::read_from(p).map(|entry| self.walk(entry)) } }",
            "fn f() { while let Some(Next { p }) = stack.pop() { stack.extend(fs::read_dir(p)) } }",
            "fn f() { loop { let p = queue.pop_front()?; queue.extend(fs::read_dir(p)) } }",
        )

    def test_flat_listings_and_the_walker(self) -> None:
        self.accepts(
            Walking,
            "fn f() { for pod in fs::read_dir(p) { for volume in fs::read_dir(pod) {} } }",
            "fn f(n: u8) { f(n - 1) }",
            "mod tree { pub fn walk() { while let Some(p) = stack.pop() { std::fs::read_dir(p); } } }",
        )

    def test_exceptions_are_narrow_and_expire(self) -> None:
        self.assertEqual(check(Blocking, "async fn f() { helper() }", "disk::inner::store"), [])
        self.assertTrue(check(Blocking, "fn g() { p.exists(); helper() } async fn f() { g() }", "g"))
        self.assertTrue(check(Blocking, "async fn f() { p.exists(); helper() }", "f"))
        self.assertEqual(check(Blocking, "", "helper"), ["helper needs no exception any more"])
        self.assertTrue(check(Walking, "fn list() { fs::read_dir(p); list() } fn f() { list(); f() }", "list"))
