//! One test for each incident of etcd's that could happen in a system like this one, named after etcd's issue, CVE or
//! advisory. Each says what happened there and what keeps it from happening here.
//!
//! Incidents that another test covers already, or that need several members or real processes:
//!
//! | incident | what happened | shown by |
//! |---|---|---|
//! | #11651 | a member restored its users without their roles, and authorized differently than the rest | `tests::auth::users_and_roles_survive_restart_and_snapshot`, #14571 here |
//! | #14140, Jepsen | a reader saw an entry that was not synced, and a crash took it away | `pintle_raft::sim::nothing_acknowledged_is_lost_*`: every read is checked against what is left after the crashes |
//! | #14370 | a member alone acknowledged a write before its log was synced | `pintle_raft::sim::etcd_14370_*` |
//! | #15220 | progress overtook queued events | `tests::watching::progress_notification_follows_events_it_covers`, `idle_progress_notification_does_not_overtake_event` |
//! | #15271 | a snapshot was installed, and watchers got events again | `tests::watching::watches_survive_snapshot_install_without_duplicates` |
//! | #17529 | a slow watcher lost a batch | `tests::watching::slow_watcher_falls_back_from_ring_to_disk_without_gaps` |
//! | #18055 | a second snapshot came while the first was installed, and the member panicked | `pintle_raft::snapshot::tests::etcd_18055_*` |
//! | #20221 | a watch of the future got earlier events once its member was restored | `tests::watching::future_revision_watch_gets_no_earlier_events_even_after_snapshot_install` |
//! | #20418 | a process that was paused served a read with an index confirmed before the read came | `pintle-tests`, `incidents::etcd_20418_*` |
//! | #19557, #20967 | membership was kept in two places, and removed or promoted members came back as they had been | `pintle-tests`, `incidents::etcd_19557_20967_*` |
//! | Jepsen 3.4.3 | a lock was granted to a client that had lost its lease while waiting | `tests::recipes::waiter_that_lost_its_lease_does_not_get_lock`, `contender_whose_key_was_deleted_does_not_win` |
//! | #9888 | every change of the leader gave leases their full time again | `lease::tests::leader_change_expires_no_lease_and_extends_none_beyond_grace`; after a restore: `tests::snapshot::users_roles_leases_and_alarms_are_restored` |
//! | formats of other versions | were read as if they were one's own | `mvcc::record::tests`, `pintle_raft::codec::tests`: each record names its format, an unknown one is rejected |
//! | CVE-2021-28235 | passwords were logged | `pintle-tests`, `store::users_of_etcdctl_log_in_and_may_do_what_their_roles_say` |
//! | CVE-2018-5702 | a page of a rebound host name used the gateway | `tests::gateway::allowed_origins_get_cors_headers_and_foreign_hosts_are_rejected` |
//! | CVE-2020-15106, -15112 | a crafted log entry panicked the member | `pintle_raft::codec::tests`, `pintle_raft::log::tests`, and the fuzz targets |
//! | CVE-2026-33413 | calls were served to anybody because nobody had listed them | `etcd::interceptor::tests::every_grpc_method_has_expected_rule`, `tests::auth::every_rpc_is_authorized_for_its_caller` |
//! | CVE-2026-44283 | previous values and leases of puts in a transaction were not authorized | `tests::auth::authorization_covers_keys_a_request_could_touch_indirectly`, CVE-2026-33343 here |
//! | GHSA-xg4h-6gfc-h4m8 | who might read one key watched everything after it | `tests::auth::watch_needs_read_permission_on_its_range` |
//! | GHSA-3wh4-j44w-pg92 | one of several listeners did not look at the revocation list | `pintle-tests`, `store_tls::ghsa_3wh4_j44w_pg92_*` |
//!
//! Not possible here: #15114 and #15136 of 2020 (there is no gateway that forwards to endpoints it discovered).

mod access;
mod connections;
mod crash;
mod history;
