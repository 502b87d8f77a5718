//! The commands and flags of etcdctl, for both `pintle store` and the binary invoked as `etcdctl`.
//!
//! Each command checks its own argument count, so that it can fail with etcdctl's message and exit code.

use std::ffi::OsString;

use clap::{Args, Parser, Subcommand};

use super::go;

/// A client for the store or for etcd, with etcdctl's commands.
#[derive(Parser)]
#[command(name = "etcdctl", disable_version_flag = true, max_term_width = 120, after_help = EXAMPLES)]
pub struct Etcdctl {
    #[command(flatten)]
    pub globals: Globals,
    #[command(subcommand)]
    pub command: Command,
}

pub const EXAMPLES: &str = "\
Examples (PROGRAM is `etcdctl` or `pintle store`):
  PROGRAM put greeting hello                             write a key
  PROGRAM get greeting                                   read it
  PROGRAM get --prefix /registry/ --keys-only --limit 5  the first keys below a prefix
  PROGRAM watch --prefix jobs/ -- sh -c 'echo $ETCD_WATCH_KEY'
  PROGRAM --endpoints=https://a:2379,https://b:2379 --cacert=ca.crt --cert=me.crt --key=me.key endpoint status -w table
  PROGRAM snapshot save backup.db                        save one member's data

Every global flag can be set by ETCDCTL_NAME_IN_CAPITALS instead, such as ETCDCTL_ENDPOINTS.
Exit codes: 0 success, 1 failure, 2 no connection, 3 invalid input, 4 value or format not supported,
5 interrupted or cancelled by the server, 128 invalid arguments; `lock` exits with the code of its command.";

/// Global flags. They stay strings here, so that `settings` can distinguish empty, invalid and environment values.
#[derive(Args, Clone, Debug, Default)]
pub struct Globals {
    /// Comma-separated member endpoints; if one does not respond, the next is tried [127.0.0.1:2379]
    #[arg(long, global = true, value_name = "URLS", help_heading = GLOBAL)]
    pub endpoints: Option<String>,
    /// CA bundle that verifies the servers' certificates (PEM)
    #[arg(long, global = true, value_name = "FILE", help_heading = GLOBAL)]
    pub cacert: Option<String>,
    /// Client certificate (PEM)
    #[arg(long, global = true, value_name = "FILE", help_heading = GLOBAL)]
    pub cert: Option<String>,
    /// Private key of the client certificate (PEM)
    #[arg(long, global = true, value_name = "FILE", help_heading = GLOBAL)]
    pub key: Option<String>,
    /// `false` uses TLS for endpoints without a scheme [true]
    #[arg(long, global = true, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", help_heading = GLOBAL)]
    pub insecure_transport: Option<String>,
    /// Skip verifying the server's certificate; anyone on the network path can then read and change all traffic
    #[arg(long, global = true, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", help_heading = GLOBAL)]
    pub insecure_skip_tls_verify: Option<String>,
    /// NAME or NAME:PASSWORD; prompts for the password if none is given
    #[arg(long, global = true, value_name = "USER", help_heading = GLOBAL)]
    pub user: Option<String>,
    /// Password for --user, whose whole value is then the name
    #[arg(long, global = true, value_name = "PASSWORD", help_heading = GLOBAL)]
    pub password: Option<String>,
    /// Timeout for connecting [2s]
    #[arg(long, global = true, value_name = "TIME", help_heading = GLOBAL)]
    pub dial_timeout: Option<String>,
    /// Timeout for short-running commands [5s]
    #[arg(long, global = true, value_name = "TIME", help_heading = GLOBAL)]
    pub command_timeout: Option<String>,
    /// Idle time before a keepalive ping; values below 10s count as 10s [2s]
    #[arg(long, global = true, value_name = "TIME", help_heading = GLOBAL)]
    pub keepalive_time: Option<String>,
    /// Timeout for the response to a keepalive ping [6s]
    #[arg(long, global = true, value_name = "TIME", help_heading = GLOBAL)]
    pub keepalive_timeout: Option<String>,
    /// Output format: simple, json, fields, table or protobuf [simple]
    #[arg(short, long, global = true, value_name = "FORMAT", help_heading = GLOBAL)]
    pub write_out: Option<String>,
    /// Print keys and values in hexadecimal; in JSON, member IDs
    #[arg(long, global = true, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", help_heading = GLOBAL)]
    pub hex: Option<String>,
    /// Log the settings, failed connections and failed requests to standard error
    #[arg(long, global = true, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", help_heading = GLOBAL)]
    pub debug: Option<String>,
    /// Not supported; use --endpoints
    #[arg(short, long, global = true, value_name = "DOMAIN", hide = true)]
    pub discovery_srv: Option<String>,
    #[arg(long, global = true, value_name = "NAME", hide = true)]
    pub discovery_srv_name: Option<String>,
    #[arg(long, global = true, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", hide = true)]
    pub insecure_discovery: Option<String>,
}

const GLOBAL: &str = "Global flags";

#[derive(Subcommand)]
pub enum Command {
    /// Read a key, or the keys of a range or prefix
    Get(GetArgs),
    /// Write a key; reads the value from standard input if it is not given
    Put(PutArgs),
    /// Delete a key, or the keys of a range or prefix, and print their number
    Del(DelArgs),
    /// Run a transaction: conditions and requests, read from standard input
    #[command(after_help = TXN_EXAMPLE)]
    Txn(TxnArgs),
    /// Watch keys for changes; a command after `--` runs for each event
    Watch(WatchArgs),
    /// Compact the history before a revision
    Compaction(CompactionArgs),
    /// Grant, revoke, inspect and renew leases
    #[command(subcommand)]
    Lease(LeaseCommand),
    /// Hold a lock, until interrupted or while a command runs
    Lock(LockArgs),
    /// Campaign in a leader election, or observe it with --listen
    Elect(ElectArgs),
    /// List, add, remove, replace, update and promote members
    #[command(subcommand)]
    Member(MemberCommand),
    /// Show the health, status and hashes of members
    Endpoint(EndpointArgs),
    /// Alias of `endpoint hashkv`
    #[command(hide = true)]
    Hashkv(HashArgs),
    /// Transfer leadership to another member
    MoveLeader(Words),
    /// List and disarm alarms, such as NOSPACE
    #[command(subcommand)]
    Alarm(AlarmCommand),
    /// Defragment the members' storage, to release unused space
    Defrag(DefragArgs),
    /// Save, inspect and restore snapshots
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// Replicate keys continuously to another cluster
    MakeMirror(MirrorArgs),
    /// Enable or disable authentication, or show its status
    #[command(subcommand)]
    Auth(AuthCommand),
    /// Manage users
    #[command(subcommand)]
    User(UserCommand),
    /// Manage roles and their permissions
    #[command(subcommand)]
    Role(RoleCommand),
    /// Check a cluster's performance under load
    #[command(subcommand)]
    Check(CheckCommand),
    /// Manage storage quotas of prefixes and rate limits of users; not in etcd
    #[command(subcommand)]
    Quota(QuotaCommand),
    /// Show a member's busiest and largest prefixes, continuously; not in etcd
    Top(TopArgs),
    /// Print the version
    Version,
}

const TXN_EXAMPLE: &str = "\
Three parts, each ended by an empty line: conditions, requests to run if all hold, requests to run otherwise.
Conditions are TARGET(\"KEY\") OP \"VALUE\" with OP one of = != < > and TARGET one of
value (val), version (ver), create (c), mod (m), lease. Requests are get, put and del with their flags:

  value(\"lock\") = \"free\"

  put lock taken

  get lock
  ⏎";

/// Positional arguments, for commands without flags.
#[derive(Args, Clone, Debug)]
pub struct Words {
    #[arg(value_name = "ARGUMENTS")]
    pub words: Vec<OsString>,
}

#[derive(Args, Clone, Debug)]
#[command(override_usage = "get [FLAGS] KEY [RANGE_END]")]
pub struct GetArgs {
    /// KEY, and optionally the exclusive end of the range
    #[arg(value_name = "KEY")]
    pub words: Vec<OsString>,
    /// `l` for a linearizable read, `s` for a serializable read from the connected member
    #[arg(long, value_name = "L|S", default_value = "l")]
    pub consistency: String,
    /// ASCEND or DESCEND
    #[arg(long, value_name = "ORDER", default_value = "", hide_default_value = true)]
    pub order: String,
    /// CREATE, KEY, MODIFY, VALUE or VERSION
    #[arg(long, value_name = "TARGET", default_value = "", hide_default_value = true)]
    pub sort_by: String,
    /// Maximum number of keys; 0 for no limit
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = go::flag_int)]
    pub limit: i64,
    /// Read at this revision; 0 for the latest
    #[arg(long, value_name = "REVISION", default_value_t = 0, value_parser = go::flag_int)]
    pub rev: i64,
    /// All keys that start with KEY
    #[arg(long)]
    pub prefix: bool,
    /// KEY and all keys after it
    #[arg(long)]
    pub from_key: bool,
    #[arg(long)]
    pub keys_only: bool,
    /// Print only the number of keys; needs -w fields
    #[arg(long)]
    pub count_only: bool,
    #[arg(long)]
    pub print_value_only: bool,
}

#[derive(Args, Clone, Debug)]
#[command(override_usage = "put [FLAGS] KEY [VALUE]     (a VALUE that starts with - goes after --)")]
pub struct PutArgs {
    #[arg(value_name = "KEY [VALUE]")]
    pub words: Vec<OsString>,
    /// Attach the key to this lease (hexadecimal ID)
    #[arg(long, value_name = "ID", default_value = "0")]
    pub lease: String,
    /// Also print the previous key and value
    #[arg(long)]
    pub prev_kv: bool,
    /// Keep the current value
    #[arg(long)]
    pub ignore_value: bool,
    /// Keep the current lease
    #[arg(long)]
    pub ignore_lease: bool,
}

#[derive(Args, Clone, Debug)]
#[command(override_usage = "del [FLAGS] KEY [RANGE_END]")]
pub struct DelArgs {
    #[arg(value_name = "KEY [RANGE_END]")]
    pub words: Vec<OsString>,
    /// All keys that start with KEY
    #[arg(long)]
    pub prefix: bool,
    /// KEY and all keys after it
    #[arg(long)]
    pub from_key: bool,
    /// State that a range of keys is meant; optional
    #[arg(long)]
    pub range: bool,
    /// Also print the deleted keys and values
    #[arg(long)]
    pub prev_kv: bool,
}

#[derive(Args, Clone, Debug)]
pub struct TxnArgs {
    #[arg(value_name = "ARGUMENTS", hide = true)]
    pub words: Vec<OsString>,
    /// Prompt for each part
    #[arg(short, long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", default_value = "false", hide_default_value = true, value_parser = go::switch, action = clap::ArgAction::Set)]
    pub interactive: bool,
}

#[derive(Args, Clone, Debug, Default)]
#[command(override_usage = "watch [FLAGS] KEY [RANGE_END] [-- COMMAND...]\n       watch -i")]
pub struct WatchArgs {
    /// KEY [RANGE_END]; or ETCDCTL_WATCH_KEY and ETCDCTL_WATCH_RANGE_END
    #[arg(value_name = "KEY")]
    pub words: Vec<OsString>,
    /// Command to run for each event, which it gets in ETCD_WATCH_KEY, _VALUE, _EVENT_TYPE and _REVISION
    #[arg(last = true, value_name = "COMMAND")]
    pub exec: Vec<OsString>,
    /// Read commands such as `watch KEY` and `progress` from standard input
    #[arg(short, long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", default_value = "false", hide_default_value = true, value_parser = go::switch, action = clap::ArgAction::Set)]
    pub interactive: bool,
    /// All keys that start with KEY
    #[arg(long)]
    pub prefix: bool,
    /// Start watching at this revision
    #[arg(long, value_name = "REVISION", default_value_t = 0, value_parser = go::flag_int)]
    pub rev: i64,
    /// Also print the previous key and value
    #[arg(long)]
    pub prev_kv: bool,
    /// Request periodic progress notifications from the server
    #[arg(long)]
    pub progress_notify: bool,
}

#[derive(Args, Clone, Debug)]
pub struct CompactionArgs {
    #[arg(value_name = "REVISION")]
    pub words: Vec<OsString>,
    /// Wait until the old revisions are physically removed
    #[arg(long)]
    pub physical: bool,
}

#[derive(Subcommand)]
pub enum LeaseCommand {
    /// Grant a lease with a TTL in seconds: grant TTL
    Grant(Words),
    /// Revoke a lease and delete its keys: revoke ID
    Revoke(Words),
    /// Show the remaining TTL of a lease: timetolive ID
    Timetolive {
        #[arg(value_name = "ID")]
        words: Vec<OsString>,
        /// Also list the keys that are attached to the lease
        #[arg(long)]
        keys: bool,
    },
    /// List all leases
    List(Words),
    /// Renew a lease continuously: keep-alive ID
    KeepAlive {
        #[arg(value_name = "ID")]
        words: Vec<OsString>,
        /// Renew the lease once and exit
        #[arg(long)]
        once: bool,
    },
}

#[derive(Args, Clone, Debug)]
#[command(override_usage = "lock [FLAGS] NAME [-- COMMAND...]")]
pub struct LockArgs {
    /// NAME of the lock, and optionally a COMMAND to run while it is held
    #[arg(value_name = "NAME")]
    pub words: Vec<OsString>,
    /// TTL of the lock's lease: the seconds until the lock of a dead holder is released
    #[arg(long, value_name = "SECONDS", default_value_t = 10, value_parser = go::flag_int)]
    pub ttl: i64,
}

#[derive(Args, Clone, Debug)]
#[command(override_usage = "elect NAME PROPOSAL\n       elect --listen NAME")]
pub struct ElectArgs {
    #[arg(value_name = "NAME [PROPOSAL]")]
    pub words: Vec<OsString>,
    /// Observe the election without campaigning
    #[arg(short, long)]
    pub listen: bool,
}

#[derive(Subcommand)]
pub enum MemberCommand {
    /// Add a member before it is started: add NAME --peer-urls=URLS
    Add {
        #[arg(value_name = "NAME")]
        words: Vec<OsString>,
        /// Comma-separated peer URLs of the new member
        #[arg(long, value_name = "URLS", default_value = "", hide_default_value = true)]
        peer_urls: String,
        /// Add it as a learner, which does not vote until it is promoted
        #[arg(long)]
        learner: bool,
    },
    /// Remove a member: remove ID
    ///
    /// For a server of a Kubernetes cluster, use `pintle member remove` instead; it can then join again. See
    /// docs/operate/members.md, also for rebuilding a server that has lost its data.
    Remove(Words),
    /// Replace a member with a new one: replace ID|NAME NEWNAME --peer-urls=URLS
    ///
    /// Adds the new member, prints the settings to start it with, waits until it has caught up and votes, and removes
    /// the old one. If the command is interrupted, run it again to resume. The new member can take the old one's
    /// address if the old one is down.
    Replace {
        #[arg(value_name = "ID|NAME NEWNAME")]
        words: Vec<OsString>,
        /// Comma-separated peer URLs of the new member
        #[arg(long, value_name = "URLS", default_value = "", hide_default_value = true)]
        peer_urls: String,
        /// How long to wait for the new member
        #[arg(long, value_name = "DURATION", default_value = "10m")]
        wait: String,
    },
    /// Change a member's peer URLs: update ID --peer-urls=URLS
    Update {
        #[arg(value_name = "ID")]
        words: Vec<OsString>,
        #[arg(long, value_name = "URLS", default_value = "", hide_default_value = true)]
        peer_urls: String,
    },
    /// List the members: ID, status, name, peer URLs, client URLs, and whether each is a learner
    List {
        #[arg(value_name = "ARGUMENTS", hide = true)]
        words: Vec<OsString>,
        /// `l` for a linearizable read, `s` for a serializable read from the connected member
        #[arg(long, value_name = "L|S", default_value = "l")]
        consistency: String,
    },
    /// Promote a learner to a voting member: promote ID
    Promote(Words),
}

#[derive(Args)]
pub struct EndpointArgs {
    /// Use all members of the cluster instead of --endpoints
    #[arg(long, global = true)]
    pub cluster: bool,
    #[command(subcommand)]
    pub command: EndpointCommand,
}

#[derive(Subcommand)]
pub enum EndpointCommand {
    /// Check whether each endpoint serves requests
    Health(Words),
    /// Show each endpoint's version, database size, leadership and Raft indexes
    Status(Words),
    /// Show a hash of each endpoint's history, for comparing members
    Hashkv {
        #[arg(value_name = "ARGUMENTS", hide = true)]
        words: Vec<OsString>,
        /// Hash up to this revision; 0 for the latest
        #[arg(long, value_name = "REVISION", default_value_t = 0, value_parser = go::flag_int)]
        rev: i64,
    },
}

#[derive(Args, Clone, Debug)]
pub struct HashArgs {
    /// Use all members of the cluster instead of --endpoints
    #[arg(long)]
    pub cluster: bool,
    /// Hash up to this revision; 0 for the latest
    #[arg(long, value_name = "REVISION", default_value_t = 0, value_parser = go::flag_int)]
    pub rev: i64,
}

#[derive(Subcommand)]
pub enum AlarmCommand {
    List(Words),
    /// Disarm all alarms
    Disarm(Words),
}

#[derive(Args, Clone, Debug)]
pub struct DefragArgs {
    #[arg(value_name = "ARGUMENTS", hide = true)]
    pub words: Vec<OsString>,
    /// Use all members of the cluster instead of --endpoints
    #[arg(long)]
    pub cluster: bool,
    /// Not supported
    #[arg(long, value_name = "DIRECTORY", hide = true)]
    pub data_dir: Option<String>,
}

#[derive(Subcommand)]
pub enum SnapshotCommand {
    /// Save a snapshot of one member's data to a file: save FILE
    Save(Words),
    /// Show a snapshot's hash, revision, total keys and size: status FILE
    #[command(after_help = super::snapshot::STATUS_HELP)]
    Status {
        #[arg(value_name = "FILE")]
        words: Vec<OsString>,
        /// Do not verify the checksum at the end of the snapshot
        #[arg(long)]
        skip_hash_check: bool,
    },
    /// Create a member's data directory for a new cluster from a snapshot; run it for each member, then start them all
    Restore(RestoreArgs),
}

#[derive(clap::Args, Clone, Debug)]
#[command(
    override_usage = "snapshot restore FILE --data-dir DIR [FLAGS]",
    after_help = "FILE comes from `snapshot save`, of this store or of etcd 3.x. \
        Revisions, leases, users and roles are preserved; all users must authenticate again.\n\n\
        Example, three members:\n  \
        for n in 1 2 3; do pintle store snapshot restore backup.db --name s$n --data-dir /var/lib/s$n \\\n    \
        --initial-cluster s1=http://10.0.0.1:2380,s2=http://10.0.0.2:2380,s3=http://10.0.0.3:2380 \\\n    \
        --initial-advertise-peer-urls http://10.0.0.$n:2380; done\n\
        Then start each with the same flags: pintle store serve --name s1 …"
)]
pub struct RestoreArgs {
    #[arg(value_name = "FILE")]
    pub words: Vec<OsString>,
    /// Data directory of the member; must be empty or absent  [default: NAME.etcd]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<String>,
    /// Name of this member
    #[arg(long, value_name = "NAME", default_value = "default")]
    pub name: String,
    /// All members of the new cluster: NAME=URL,NAME=URL
    #[arg(long, value_name = "MEMBERS", default_value = "default=http://localhost:2380")]
    pub initial_cluster: String,
    /// Token that distinguishes this cluster from others with the same URLs
    #[arg(long, value_name = "TOKEN", default_value = "etcd-cluster")]
    pub initial_cluster_token: String,
    /// Peer URLs of this member
    #[arg(long, value_name = "URLS", default_value = "http://localhost:2380")]
    pub initial_advertise_peer_urls: String,
    /// Accept a snapshot whose checksum is missing or wrong
    #[arg(long)]
    pub skip_hash_check: bool,
    /// Raise the revision by N, so that clients which saw later revisions than the snapshot's do not see them twice
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub bump_revision: u64,
    /// Mark everything before the new revision as compacted, which cancels older watches; needs --bump-revision
    #[arg(long)]
    pub mark_compacted: bool,
    /// Has no effect: the log is in the data directory
    #[arg(long, value_name = "DIR", hide = true)]
    pub wal_dir: Option<String>,
}

#[derive(Args, Clone, Debug)]
#[command(override_usage = "make-mirror [FLAGS] DESTINATION")]
pub struct MirrorArgs {
    #[arg(value_name = "DESTINATION")]
    pub words: Vec<OsString>,
    /// Mirror only the keys with this prefix
    #[arg(long, value_name = "PREFIX", default_value = "", hide_default_value = true)]
    pub prefix: String,
    /// Mirror only the changes from this revision on, without an initial copy
    #[arg(long, value_name = "REVISION", default_value_t = 0, value_parser = go::flag_int)]
    pub rev: i64,
    /// Prefix that replaces --prefix in the destination; by default the same
    #[arg(long, value_name = "PREFIX", default_value = "", hide_default_value = true)]
    pub dest_prefix: String,
    /// Strip --prefix from the keys in the destination
    #[arg(long)]
    pub no_dest_prefix: bool,
    /// Maximum number of changes per transaction in the destination
    #[arg(long, value_name = "N", default_value_t = 128, value_parser = go::flag_int)]
    pub max_txn_ops: i64,
    #[arg(long, value_name = "FILE")]
    pub dest_cert: Option<String>,
    #[arg(long, value_name = "FILE")]
    pub dest_key: Option<String>,
    #[arg(long, value_name = "FILE")]
    pub dest_cacert: Option<String>,
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub dest_insecure_transport: Option<String>,
    #[arg(long, value_name = "USER")]
    pub dest_user: Option<String>,
    #[arg(long, value_name = "PASSWORD")]
    pub dest_password: Option<String>,
}

#[derive(Subcommand)]
pub enum AuthCommand {
    /// Enable authentication; the user root must exist
    Enable(Words),
    Disable(Words),
    Status(Words),
}

#[derive(Subcommand)]
pub enum UserCommand {
    /// Add a user: add NAME, or NAME:PASSWORD
    Add {
        #[arg(value_name = "NAME")]
        words: Vec<OsString>,
        /// `false` reads the password from standard input
        #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", default_value = "true", value_parser = go::switch, action = clap::ArgAction::Set)]
        interactive: bool,
        #[arg(long, value_name = "PASSWORD", default_value = "", hide_default_value = true)]
        new_user_password: String,
        /// Add a user without a password, who authenticates by client certificate
        #[arg(long)]
        no_password: bool,
    },
    /// Delete a user: delete NAME
    Delete(Words),
    /// Show a user's roles: get NAME
    Get {
        #[arg(value_name = "NAME")]
        words: Vec<OsString>,
        /// Also show the permissions of the roles
        #[arg(long)]
        detail: bool,
    },
    List(Words),
    /// Change a password: passwd NAME
    Passwd {
        #[arg(value_name = "NAME")]
        words: Vec<OsString>,
        /// `false` reads the password from standard input
        #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", default_value = "true", value_parser = go::switch, action = clap::ArgAction::Set)]
        interactive: bool,
    },
    /// Grant a role to a user: grant-role USER ROLE
    GrantRole(Words),
    /// Revoke a role from a user: revoke-role USER ROLE
    RevokeRole(Words),
}

#[derive(Subcommand)]
pub enum RoleCommand {
    /// Add a role: add ROLE
    Add(Words),
    /// Delete a role: delete ROLE
    Delete(Words),
    /// Show a role's permissions: get ROLE
    Get(Words),
    List(Words),
    /// Grant a permission to a role: grant-permission ROLE read|write|readwrite KEY [RANGE_END]
    GrantPermission(PermissionArgs),
    /// Revoke a permission from a role: revoke-permission ROLE KEY [RANGE_END]
    RevokePermission(PermissionArgs),
}

#[derive(Args, Clone, Debug)]
pub struct PermissionArgs {
    #[arg(value_name = "ARGUMENTS")]
    pub words: Vec<OsString>,
    /// All keys that start with KEY
    #[arg(long)]
    pub prefix: bool,
    /// KEY and all keys after it
    #[arg(long)]
    pub from_key: bool,
}

#[derive(Subcommand)]
pub enum CheckCommand {
    /// Write at a fixed rate for a minute, and check throughput and latency
    Perf(LoadArgs),
    /// Write many keys, and measure the server's memory use
    Datascale(LoadArgs),
}

#[derive(Args, Clone, Debug)]
pub struct LoadArgs {
    #[arg(value_name = "ARGUMENTS", hide = true)]
    pub words: Vec<OsString>,
    /// Size of the load: s(mall), m(edium), l(arge) or xl(arge)
    #[arg(long, value_name = "SIZE", default_value = "s")]
    pub load: String,
    /// Prefix for the test keys, which are deleted afterwards; must hold no keys
    #[arg(long, value_name = "PREFIX")]
    pub prefix: Option<String>,
    /// Compact the history afterwards
    #[arg(long)]
    pub auto_compact: bool,
    /// Defragment afterwards
    #[arg(long)]
    pub auto_defrag: bool,
}

#[derive(Subcommand)]
pub enum QuotaCommand {
    /// Set the quota of a prefix or of a user
    ///
    /// For a prefix: set PREFIX --keys=N --bytes=N. For a user, per second and member: set --of-user=NAME --requests=N
    /// --bytes=N.
    Set(QuotaSetArgs),
    /// List all quotas and their usage
    List(Words),
    /// Remove a quota: remove PREFIX, or remove --of-user=NAME
    Remove(QuotaNameArgs),
}

#[derive(Args, Clone, Debug)]
#[command(
    override_usage = "quota set PREFIX [--keys=N] [--bytes=N]\n       quota set --of-user=NAME [--requests=N] [--bytes=N]"
)]
pub struct QuotaSetArgs {
    /// Key prefix that the quota applies to; an omitted limit means no limit
    #[arg(value_name = "PREFIX")]
    pub words: Vec<OsString>,
    /// Limit this user instead of a prefix
    #[arg(long, value_name = "NAME")]
    pub of_user: Option<String>,
    /// Maximum number of keys under the prefix
    #[arg(long, value_name = "N")]
    pub keys: Option<u64>,
    /// Maximum bytes of keys and values under the prefix, or bytes per second that the user may send and receive
    #[arg(long, value_name = "N")]
    pub bytes: Option<u64>,
    /// Maximum requests per second of the user
    #[arg(long, value_name = "N")]
    pub requests: Option<u64>,
}

#[derive(Args, Clone, Debug)]
#[command(override_usage = "quota remove PREFIX\n       quota remove --of-user=NAME")]
pub struct QuotaNameArgs {
    #[arg(value_name = "PREFIX")]
    pub words: Vec<OsString>,
    #[arg(long, value_name = "NAME")]
    pub of_user: Option<String>,
}

#[derive(Args, Clone, Debug)]
pub struct TopArgs {
    #[arg(value_name = "ARGUMENTS", hide = true)]
    pub words: Vec<OsString>,
    /// Time between two samples
    #[arg(long, value_name = "TIME", default_value = "1s")]
    pub interval: String,
    /// Number of slash-terminated segments in a prefix: 1 to 4
    #[arg(long, value_name = "N", default_value_t = 2)]
    pub depth: u32,
    /// Number of rows in each table
    #[arg(long, value_name = "N", default_value_t = 10)]
    pub rows: usize,
    /// Print one report and exit, after one interval and as soon as keys and bytes are counted
    #[arg(long)]
    pub once: bool,
}

/// A request line of a transaction.
#[derive(Parser)]
#[command(name = "txn", disable_help_subcommand = true)]
pub struct RequestLine {
    #[command(subcommand)]
    pub request: RequestCommand,
}

#[derive(Subcommand)]
pub enum RequestCommand {
    Get(GetArgs),
    Put(PutArgs),
    Del(DelArgs),
}

/// A line of an interactive watch.
#[derive(Parser)]
#[command(name = "watch")]
pub struct WatchLine {
    #[command(flatten)]
    pub watch: WatchArgs,
}
