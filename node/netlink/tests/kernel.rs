//! Runs every operation against the kernel, in new network namespaces, and compares the result with that of `ip` and
//! `bridge`. The tests are skipped without root or iproute2.

use std::net::IpAddr;
use std::process::{Command, Output};

use ipnet::IpNet;
use nix::sched::{CloneFlags, unshare};
use pintle_base::error::Chain;
use pintle_base::testing::skip;
use pintle_netlink::address::{self, Lifetime, Options};
use pintle_netlink::{Error, Family, Mac, link, neighbour, route};
use serde_json::Value;

/// A node with an uplink and a tunnel. Without link-local addresses, nothing changes by itself.
const NODE: &str = "
    echo 1 > /proc/sys/net/ipv6/conf/default/addr_gen_mode
    ip link set lo up
    ip link add eth0 address 02:00:00:00:00:01 mtu 1400 up type veth peer name peer address 02:00:00:00:00:02
    ip link set peer up
    ip address add 192.0.2.1/24 dev eth0
    ip address add 2001:db8::1/64 dev eth0 nodad
    ip link add vx address 02:00:00:00:00:03 up type vxlan id 1 dstport 4789 local 192.0.2.1 nolearning";

const STATE: [&str; 6] = [
    "ip -j -d address show",
    "ip -j -d -4 route show table all",
    "ip -j -d -6 route show table main",
    "ip -j -d neighbour show nud permanent",
    "ip -j -d neighbour show proxy",
    "bridge -j -d fdb show dev vx",
];

const MAC: Mac = [2, 0x70, 10, 0, 0, 2];
const PLAIN: Options = Options { nodad: false, lifetime: Lifetime::Preferred };
const NODAD: Options = Options { nodad: true, ..PLAIN };

fn ip(text: &str) -> IpAddr {
    text.parse().expect("an address")
}

fn net(text: &str) -> IpNet {
    text.parse().expect("a network")
}

fn try_sh(script: &str) -> Output {
    Command::new("sh").args(["-ec", script]).output().expect("sh runs")
}

fn sh(script: &str) -> String {
    let output = try_sh(script);
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn can_run() -> bool {
    let can = nix::unistd::Uid::effective().is_root() && try_sh("command -v ip; command -v bridge").status.success();
    if !can {
        skip("needs root, ip and bridge");
    }
    can
}

/// Runs `test` on a thread in a new network namespace, after the script `setup`.
fn in_namespace<T: Send>(setup: &str, test: impl AsyncFnOnce() -> T + Send) -> T {
    let run = || {
        unshare(CloneFlags::CLONE_NEWNET).expect("network namespace");
        sh(setup);
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime").block_on(test())
    };
    std::thread::scope(|scope| scope.spawn(run).join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Returns the sorted rows of [`STATE`].
fn state() -> Vec<String> {
    let rows = STATE.iter().flat_map(|command| serde_json::from_str::<Vec<Value>>(&sh(command)).expect(command));
    let mut rows: Vec<String> = rows.map(|row| stable(row).to_string()).collect();
    rows.sort();
    rows
}

/// Removes the values that are random, or that the kernel updates in the background.
fn stable(mut value: Value) -> Value {
    match &mut value {
        Value::Object(fields) => {
            let is_random = fields.get("address").and_then(Value::as_str).is_some_and(|mac| !mac.starts_with("02:70:"));
            let is_unstable = |key: &str| {
                ["operstate", "bridge_id", "root_id"].contains(&key)
                    || key.ends_with("_timer")
                    || (key == "address" && is_random)
            };
            fields.retain(|key, _| !is_unstable(key));
            // A lease counts down.
            if let Some(seconds) = fields.get("valid_life_time").and_then(Value::as_u64) {
                fields["valid_life_time"] = seconds.div_ceil(100).into();
            }
            fields.values_mut().for_each(|field| *field = stable(field.take()));
        }
        Value::Array(items) => {
            items.retain(|item| !["NO-CARRIER", "LOWER_UP", "linkdown"].iter().any(|flag| item == flag));
            items.iter_mut().for_each(|item| *item = stable(item.take()));
        }
        _ => (),
    }
    value
}

/// Checks that after `setup`, `operation` has the same effect as `command`. Both fail if there is an `errno`.
#[track_caller]
fn compare(setup: &str, command: &str, errno: Option<i32>, operation: impl Future<Output = Result<(), Error>> + Send) {
    let setup = format!("{NODE}\n{setup}");
    let (output, want) = in_namespace(&setup, async || (try_sh(command), state()));
    assert_eq!(output.status.success(), errno.is_none(), "{command}: {output:?}");
    let (result, got) = in_namespace(&setup, async || (operation.await, state()));
    assert_eq!(result.as_ref().err().map(Error::errno), errno.map(Some), "{command}: {result:?}");
    let only = |one: &[String], other: &[String]| one.iter().filter(|row| !other.contains(row)).cloned().collect();
    let (missing, surplus): (Vec<_>, Vec<_>) = (only(&want, &got), only(&got, &want));
    assert!(got == want, "{command}\nmissing: {missing:#?}\nsurplus: {surplus:#?}");
}

#[track_caller]
fn same(setup: &str, command: &str, operation: impl Future<Output = Result<(), Error>> + Send) {
    compare(setup, command, None, operation);
}

#[track_caller]
fn fails(setup: &str, command: &str, errno: i32, operation: impl Future<Output = Result<(), Error>> + Send) {
    compare(setup, command, Some(errno), operation);
}

#[test]
fn interfaces_change_as_with_ip() {
    if !can_run() {
        return;
    }
    let bridge = "ip link add name lb type bridge";
    same("", bridge, link::add_bridge("lb"));
    fails(bridge, bridge, libc::EEXIST, link::add_bridge("lb"));
    let vxlan = "ip link add name tunnel type vxlan id 112 dstport 4789 local 192.0.2.1 nolearning";
    same("", vxlan, link::add_vxlan("tunnel", 112, 4789, [192, 0, 2, 1].into()));
    same(vxlan, "ip link set tunnel up", link::set_up("tunnel"));
    let set = "ip link set tunnel address 02:70:0a:00:00:02 mtu 1350";
    same(vxlan, set, link::set_mac_and_mtu("tunnel", MAC, 1350));
    same(bridge, "ip link delete dev lb", link::delete("lb"));
    fails("", "ip link delete dev lb", libc::ENODEV, link::delete("lb"));
    fails("", "ip link set lb up", libc::ENODEV, link::set_up("lb"));
}

#[test]
fn addresses_change_as_with_ip() {
    if !can_run() {
        return;
    }
    for (text, flag) in [("198.51.100.1", ""), ("127.0.0.53", ""), ("fd00::1", "nodad")] {
        let (host, prefix) = (ip(text), IpNet::from(ip(text)));
        let [add, replace] = ["add", "replace"].map(|verb| format!("ip address {verb} {prefix} dev vx {flag}"));
        same("", &add, address::add("vx", host, NODAD));
        fails(&add, &add, libc::EEXIST, address::add("vx", host, NODAD));
        same("", &replace, address::replace("vx", host, NODAD));
        same(&add, &replace, address::replace("vx", host, NODAD));
        let deprecated = Options { lifetime: Lifetime::Deprecated, ..NODAD };
        same("", &format!("{add} preferred_lft 0"), address::add("vx", host, deprecated));
        let leased = Options { lifetime: Lifetime::Leased { seconds: 1000 }, ..NODAD };
        let lease = |seconds: u32| format!("{replace} preferred_lft 0 valid_lft {seconds}");
        same("", &lease(1000), address::replace("vx", host, leased));
        same(&lease(500), &lease(1000), address::replace("vx", host, leased));
        let delete = format!("ip address delete {prefix} dev vx");
        same(&add, &delete, address::delete("vx", host));
        fails("", &delete, libc::EADDRNOTAVAIL, address::delete("vx", host));
    }
    same("", "ip address replace 10.96.0.10/32 dev lo", address::replace("lo", ip("10.96.0.10"), PLAIN));
    let multicast = "ip address add ff02::5/128 dev vx nodad";
    fails("", multicast, libc::EADDRNOTAVAIL, address::add("vx", ip("ff02::5"), NODAD));
    let many = "for a in 10.1.0.1/24 10.1.0.2/24 10.2.0.1/32 '10.3.0.1/32 scope link' 'fd00::1/128 nodad' \
        'fe80::1/64 nodad'; do ip address add $a dev vx; done";
    for (family, flag) in [(Family::V4, "-4"), (Family::V6, "-6")] {
        for setup in ["", many] {
            same(setup, &format!("ip {flag} address flush dev vx scope global"), address::flush_global("vx", family));
        }
    }
}

#[test]
fn routes_change_as_with_ip() {
    if !can_run() {
        return;
    }
    for (family, flag, to, near, other, far, unreachable) in [
        (Family::V4, "-4", "10.244.2.0/24", "192.0.2.2", "192.0.2.3", "10.244.2.0", libc::ENETUNREACH),
        (Family::V6, "-6", "fd00:2::/64", "2001:db8::2", "2001:db8::3", "fd00:2::ffff", libc::EHOSTUNREACH),
    ] {
        let via = |gateway: &str| format!("ip route replace {to} via {gateway} proto 112");
        let onlink = format!("ip route replace {to} via {far} dev vx onlink proto 112");
        for setup in ["", &via(near), &via(other), &onlink] {
            same(setup, &via(near), route::replace(net(to), ip(near), 112));
        }
        fails("", &via(far), unreachable, route::replace(net(to), ip(far), 112));
        for setup in ["", &onlink] {
            same(setup, &onlink, route::replace_onlink(net(to), ip(far), "vx", 112));
        }
        // Whether `ip` can do this without the host route depends on the kernel.
        let with_host_route = format!("ip route add {far} dev vx; {onlink}; ip route delete {far} dev vx");
        let covering = format!("ip route add {} via {near}", net(to).supernet().expect("a larger network"));
        for setup in [via(near), covering] {
            same(&setup, &with_host_route, route::replace_onlink(net(to), ip(far), "vx", 112));
        }
        let (delete, flush) = (format!("ip route delete {to} proto 112"), format!("ip {flag} route flush proto 112"));
        let foreign = format!("ip route add {to} via {near} metric 7; ip route add {to} via {near} proto 112 table 9");
        fails(&foreign, &delete, libc::ESRCH, route::delete(net(to), 112));
        for setup in [via(near), with_host_route] {
            let setup = format!("{foreign}; {setup}; ip {flag} route add default via {other} proto 112");
            same(&setup, &delete, route::delete(net(to), 112));
            same(&setup, &flush, route::flush(family, 112));
        }
    }
}

#[test]
fn neighbours_change_as_with_ip_and_bridge() {
    if !can_run() {
        return;
    }
    for text in ["10.244.2.0", "fd00:2::ffff"] {
        let replace =
            |last: u8| format!("ip neighbour replace {text} lladdr 02:70:0a:00:00:0{last} dev vx nud permanent");
        for setup in ["", &replace(3)] {
            same(setup, &replace(2), neighbour::replace("vx", ip(text), MAC));
        }
        let delete = format!("ip neighbour delete {text} dev vx");
        same(&replace(2), &delete, neighbour::delete("vx", ip(text)));
        fails("", &delete, libc::ENOENT, neighbour::delete("vx", ip(text)));
    }
    let [replace, delete] = ["replace", "delete"].map(|verb| format!("ip neighbour {verb} proxy 2001:db8::7 dev eth0"));
    for setup in ["", &replace] {
        same(setup, &replace, neighbour::replace_proxy("eth0", ip("2001:db8::7")));
    }
    same(&replace, &delete, neighbour::delete_proxy("eth0", ip("2001:db8::7")));
    fails("", &delete, libc::ENOENT, neighbour::delete_proxy("eth0", ip("2001:db8::7")));

    let replace = |last: u8| format!("bridge fdb replace 02:70:0a:00:00:02 dev vx dst 192.0.2.{last} self permanent");
    for setup in ["", &replace(3)] {
        same(setup, &replace(2), neighbour::replace_fdb("vx", MAC, [192, 0, 2, 2].into()));
    }
    let delete = "bridge fdb delete 02:70:0a:00:00:02 dev vx";
    same(&replace(2), delete, neighbour::delete_fdb("vx", MAC));
    fails("", delete, libc::ENOENT, neighbour::delete_fdb("vx", MAC));
}

#[test]
fn interfaces_and_addresses_are_read() {
    if !can_run() {
        return;
    }
    let setup = format!(
        "{NODE}
        ip address add 10.1.0.1 peer 10.1.0.2 dev vx label vx:1; ip address add 10.3.0.1/32 dev vx scope link
        ip address add fd00::1/128 dev vx nodad preferred_lft 0; ip address add fe80::1/64 dev vx nodad"
    );
    in_namespace(&setup, async || {
        let eth0 = link::get("eth0").await.expect("read").expect("exists");
        assert_eq!((eth0.name.as_str(), eth0.mtu, eth0.mac), ("eth0", 1400, Some([2, 0, 0, 0, 0, 1])));
        assert_eq!(link::get("absent").await.expect("read"), None);
        for (address, want) in [("192.0.2.1", "eth0"), ("2001:db8::1", "eth0"), ("10.1.0.1", "vx"), ("10.1.0.2", "")] {
            let found = address::interface_of(ip(address)).await.expect("read");
            assert_eq!(found.map(|link| link.name).unwrap_or_default(), want, "{address}");
        }
        assert_eq!(address::list_global("vx", Family::V4).await.expect("listed"), [ip("10.1.0.1")]);
        assert_eq!(address::list_global("vx", Family::V6).await.expect("listed"), [ip("fd00::1")]);
        assert!(address::list_global("absent", Family::V4).await.expect_err("absent").is_missing_interface());
    });
}

#[test]
fn routes_and_neighbours_are_read() {
    if !can_run() {
        return;
    }
    let setup = format!(
        "{NODE}
        ip route add 10.244.2.0/24 via 192.0.2.2 proto 112
        ip route add 10.244.3.0/24 via 10.244.3.0 dev vx onlink proto 112
        ip route add 10.244.4.0/24 via 192.0.2.2; ip route add 10.244.5.0/24 via 192.0.2.2 proto 112 table 9
        ip route add blackhole 10.244.6.0/24 proto 112; ip -6 route add default via 2001:db8::2 proto 112
        for a in 10.244.3.0 fd00::3; do ip neighbour add $a lladdr 02:70:0a:00:00:02 dev vx nud permanent; done
        ip neighbour add 10.244.9.0 lladdr 02:70:0a:00:00:09 dev vx nud stale
        ip neighbour add 192.0.2.9 lladdr 02:70:0a:00:00:09 dev eth0 nud permanent
        ip neighbour add proxy 2001:db8::7 dev eth0; ip neighbour add proxy 192.0.2.7 dev eth0"
    );
    in_namespace(&setup, async || {
        let routes = async |family| -> Vec<String> {
            let routes = route::list(family, 112).await.expect("listed").into_iter();
            routes.map(|it| format!("{} {} {}", it.destination, it.gateway, it.interface.expect("a name"))).collect()
        };
        assert_eq!(routes(Family::V4).await, ["10.244.2.0/24 192.0.2.2 eth0", "10.244.3.0/24 10.244.3.0 vx"]);
        assert_eq!(routes(Family::V6).await, ["::/0 2001:db8::2 eth0"]);
        for (to, want) in [
            ("192.0.2.5", None),
            ("10.244.4.1", Some("192.0.2.2")),
            ("2001:db8::5", None),
            ("fd00::5", Some("2001:db8::2")),
        ] {
            assert_eq!(route::gateway_to(ip(to)).await.expect("found"), want.map(ip), "{to}");
        }
        assert_eq!(route::gateway_to(ip("203.0.113.1")).await.expect_err("no route").errno(), Some(libc::ENETUNREACH));
        let neighbours = neighbour::list_permanent("vx").await.expect("listed");
        let neighbours: Vec<_> = neighbours.iter().map(|it| (it.address, it.mac)).collect();
        assert_eq!(neighbours, [(ip("10.244.3.0"), Some(MAC)), (ip("fd00::3"), Some(MAC))]);
        let proxies = neighbour::list_proxies().await.expect("listed");
        let proxies: Vec<_> = proxies.iter().map(|it| (it.address, it.interface.as_str())).collect();
        assert_eq!(proxies, [(ip("2001:db8::7"), "eth0")]);
    });
}

#[test]
fn a_namespace_without_routes_has_nothing_to_list_or_flush() {
    if !can_run() {
        return;
    }
    in_namespace("", async || {
        for family in [Family::V4, Family::V6] {
            assert_eq!(route::list(family, 112).await.expect("listed"), []);
            route::flush(family, 112).await.expect("flushed");
        }
    });
}

#[test]
fn a_list_of_many_datagrams_is_complete() {
    if !can_run() {
        return;
    }
    in_namespace(NODE, async || {
        for block in net("10.0.0.0/12").subnets(24).expect("subnets") {
            route::replace(block, ip("192.0.2.2"), 112).await.expect("added");
        }
        assert_eq!(route::list(Family::V4, 112).await.expect("listed").len(), 4096);
        route::flush(Family::V4, 112).await.expect("flushed");
        assert_eq!(sh("ip route show proto 112"), "");
    });
}

#[test]
fn an_error_names_the_operation_the_explanation_and_the_errno() {
    if !can_run() {
        return;
    }
    let error = in_namespace(NODE, async || route::replace(net("10.244.2.0/24"), ip("203.0.113.1"), 112).await);
    assert_eq!(
        Chain(&error.expect_err("the gateway is unreachable")).to_string(),
        "set the route to 10.244.2.0/24 via 203.0.113.1 (Nexthop has invalid gateway): \
         Network is unreachable (os error 101)"
    );
}

#[test]
fn the_namespace_is_that_of_the_calling_thread_not_of_the_blocking_thread() {
    if !can_run() {
        return;
    }
    in_namespace("", async || {
        // Starts the blocking thread in the first namespace.
        assert_eq!(link::get("second").await.expect("read"), None);
        unshare(CloneFlags::CLONE_NEWNET).expect("network namespace");
        sh("ip link add name second type bridge");
        assert!(link::get("second").await.expect("read").is_some());
    });
}
