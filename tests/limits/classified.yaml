# The limits that have no case in cases/. See docs/internals/limit-tests.md.
# An entry names `limits` by module, or whole `modules`, and gives their `test` or the `reason` why they have none.

- test: api/cel/src/effort.rs memory_and_comparisons_stop_exactly_at_their_limits
  limits:
    api/cel: MEMORY_MAX COMPARISONS_MAX
- test: store/src/tests/batches.rs a_write_ends_at_its_limits
  limits:
    store: APPLY_BATCH_BYTES APPLY_BATCH_CHANGES
- test: store/src/tests/large_deletes.rs plan_keeps_a_bounded_part_of_the_values_and_all_their_sizes
  limits:
    store: DELETED_VALUE_BYTES
- test: api/cel/src/check/unify.rs unification_stops_exactly_at_its_limit
  limits:
    api/cel: CHECK_STEPS_MAX
- test: api/cel/src/syntax/parser.rs nodes_stop_exactly_at_their_limit
  limits:
    api/cel: NODES_MAX
- test: observability/metrics/src/promql/budget.rs samples_work_and_memory_stop_exactly_at_their_limits
  limits:
    observability/metrics/src/promql: SAMPLES_READ WORK BYTES_HELD
- test: observability/metrics/src/api/tests.rs listings_and_responses_stop_exactly_at_their_limits
  limits:
    observability/metrics/src/api: LISTED_BYTES RESPONSE_BYTES
- test: observability/logs/src/logql/buckets.rs series_points_and_label_bytes_stop_exactly_at_their_limits
  limits:
    observability/logs/src/logql: SERIES POINTS SERIES_BYTES
- test: observability/metrics/src/pattern.rs patterns_stop_exactly_at_their_limits
  limits:
    observability/metrics: PATTERN_WEIGHT PATTERN_FOLD_WEIGHT PATTERN_BYTES
- test: observability/metrics/src/exposition.rs labels_stop_exactly_at_their_limit
  limits:
    observability/metrics: PARSED_LABELS
- test: scheduler/src/plugins/expressions/tests.rs rules_stop_exactly_at_their_limits
  limits:
    scheduler: EXPRESSION_RULES EXPRESSION_NAME_BYTES EXPRESSION_MESSAGE_BYTES EXPRESSION_WEIGHT
- test: scheduler/src/plugins/expressions/tests.rs copies_of_a_cycle_share_one_budget_and_finish_the_node_that_was_begun
  limits:
    scheduler: EXPRESSION_PHASE_COST
- test: scheduler/src/plugins/locality.rs what_is_remembered_is_bounded
  limits:
    scheduler: LOCALITY_ITEMS LOCALITY_REMEMBERED
- test: scheduler/src/plugins/deadlines.rs annotation_stops_exactly_at_its_limit
  limits:
    scheduler: DEADLINE_ANNOTATION_BYTES
- test: store/src/tests/quota.rs number_of_quotas_is_limited_and_user_quotas_persist
  limits:
    store: QUOTAS
- test: node/dataplane/src/ingress/paths.rs interpretations_stop_exactly_at_their_limits
  limits:
    node/dataplane: PATH_INTERPRETATIONS PATH_INTERPRETATION_BYTES
- test: node/dataplane/src/ingress/trust.rs forwarded_hops_stop_exactly_at_their_limit
  limits:
    node/dataplane: FORWARDED_HOPS
- test: node/dataplane/src/ingress/proxy_protocol.rs header_stops_exactly_at_its_limit
  limits:
    node/dataplane: PROXY_HEADER_BYTES
- test: node/dataplane/src/ingress/auth/basic.rs credentials_stop_exactly_at_their_limit
  limits:
    node/dataplane: CREDENTIALS_BYTES
- test: node/dataplane/src/ingress/auth/htpasswd.rs bcrypt_cost_stops_exactly_at_its_limit
  limits:
    node/dataplane: BCRYPT_COST
- test: node/src/pod_spec/expanded_size.rs expansion_stops_exactly_at_its_limit
  limits:
    node: EXPANDED_BYTES
- test: node/src/volumes/payload.rs payload_stops_exactly_at_its_limit
  limits:
    node: PROJECTED_BYTES
- test: node/src/pods/config.rs containers_stop_exactly_at_their_limit
  limits:
    node: CONTAINERS_PER_POD
- test: node/src/policies/model.rs what_exceeds_the_limits_of_a_namespace_allows_nothing_and_leaves_other_namespaces_alone
  limits:
    node: NAMESPACE_POLICY_RULES NAMESPACE_POLICY_SETS
- test: controllers/src/network_policies/namespace.rs newest_policies_are_truncated_at_namespace_limit
  limits:
    controllers: NAMESPACE_POLICY_PEERS NAMESPACE_POLICY_ADDRESSES NAMESPACE_POLICY_SLICES
- test: controllers/src/network_policies/namespace.rs policy_with_too_many_peers_loses_its_slices_without_affecting_others
  limits:
    controllers: POLICY_PEERS
- test: node/dataplane/src/ingress/tenant_tests.rs budget_holds_an_exact_number_of_ingresses_in_any_order
  limits:
    api: INGRESS_BUDGET_BYTES
- test: apiserver/src/endpoints/flow_control/decoded.rs decoded_values_stop_exactly_at_their_limit
  limits:
    apiserver: DECODED_VALUES DECODED_CHARGED_FROM
- test: apiserver/src/endpoints/flow_control/mod.rs requests_of_one_user_stop_exactly_at_their_limits
  limits:
    apiserver: BODIES_BYTES MUTATING READING
- test: apiserver/src/endpoints/flow_control/mod.rs watches_of_5000_nodes_fit_and_leave_capacity_for_users
  limits:
    apiserver: LONG_RUNNING WATCHES_PER_NODE
- test: observability/collector/src/apps/discover.rs paths_and_copied_labels_stop_exactly_at_their_limits
  limits:
    observability/collector: SCRAPE_PATH_BYTES COPIED_LABELS
- test: observability/collector/src/databases/budget.rs series_and_churn_stop_exactly_at_their_limits
  limits:
    observability/collector: NAMESPACE_SERIES APPLICATION_SERIES CHURN_BUDGETS
- test: observability/collector/src/databases/samples.rs node_series_stop_exactly_at_their_limit
  limits:
    observability/collector: NODE_SERIES
- test: observability/metrics/src/tsdb/key.rs labels_and_key_bytes_stop_exactly_at_their_limits
  limits:
    observability/metrics/src/tsdb: LABELS KEY_BYTES
- test: observability/logs/src/archive/find.rs streams_and_lines_stop_exactly_at_their_limits
  limits:
    observability/logs/src/archive: FOUND_STREAMS FOUND_LINES
- test: observability/logs/src/logql/pipeline.rs extracted_labels_stop_exactly_at_their_limit
  limits:
    observability/logs/src/logql: ROW_BYTES
- test: controllers/src/acme/plan.rs hosts_stop_exactly_at_their_limit
  limits:
    controllers: ACME_HOSTS
- test: controllers/src/acme/budget.rs order_budget_enforces_namespace_and_account_limits
  limits:
    controllers: ACME_CLUSTER_ORDERS ACME_NAMESPACE_ORDERS
- test: controllers/src/endpoints/plan.rs addresses_stop_exactly_at_their_limit
  limits:
    controllers: ENDPOINTS_ADDRESSES
- test: controllers/src/endpointslicemirroring/plan.rs groups_and_metadata_stop_exactly_at_their_limits
  limits:
    controllers: MIRRORED_GROUPS MIRRORED_METADATA_BYTES
- test: controllers/src/gateways/tests.rs host_owners_stop_exactly_at_their_limit
  limits:
    controllers: GATEWAY_OWNERS_BYTES
- test: node/dataplane/src/endpoints.rs endpoints_stop_exactly_at_their_limit
  limits:
    node/dataplane: ENDPOINTS_PER_PORT
- test: node/dataplane/src/dns/mod.rs aliases_stop_exactly_at_their_limit
  limits:
    node/dataplane: DNS_ALIASES
- test: node/src/pods/probes.rs redirects_stop_exactly_at_their_limit
  limits:
    node: PROBE_REDIRECTS
- test: node/src/volumes/copy.rs depth_stops_exactly_at_its_limit
  limits:
    node: CLONE_DEPTH
- test: scheduler/src/plugins/devices/tests/allocator.rs devices_and_selectors_stop_exactly_at_their_limits
  limits:
    scheduler/src/plugins/devices: CLAIM_DEVICES POD_DEVICES POD_SELECTOR_BYTES
- test: scheduler/src/plugins/devices/tests/claims.rs a_claim_takes_256_consumers_with_those_on_their_way
  limits:
    scheduler/src/plugins/devices: CONSUMERS
- test: scheduler/src/plugins/devices/steps.rs steps_of_the_first_node_stop_exactly_at_half_of_the_cycle
  limits:
    scheduler/src/plugins/devices: CYCLE_STEPS
- test: node/dataplane/src/dns/mod.rs tcp_queries_stop_exactly_at_their_limit
  limits:
    node/dataplane: DNS_QUERY_BYTES
- test: observability/collector/src/apps/discover.rs targets_stop_exactly_at_their_limit
  limits:
    observability/collector: NAMESPACE_TARGETS
- test: observability/collector/src/apps/mod.rs response_limit_grows_with_the_budget_exactly_from_its_minimum
  limits:
    observability/collector: POD_SCRAPE_BYTES SERIES_BYTES
- test: observability/collector/src/databases/budget.rs series_of_cluster_rules_stop_exactly_at_their_limit
  limits:
    observability/collector: CLUSTER_RULE_SERIES
- test: observability/collector/src/databases/rules/tests.rs alert_bytes_stop_exactly_at_their_limit
  limits:
    observability/collector: ALERT_BYTES
- test: observability/metrics/src/tsdb/tests/scraping.rs configured_series_are_capped_exactly_at_their_limit
  limits:
    observability/metrics/src/tsdb: SERIES
- test: node/dataplane/src/permits.rs elastic_pools_stop_exactly_at_their_limits
  limits:
    node/dataplane: DNS_IN_FLIGHT DNS_FORWARDED DNS_QUERY_SHARE DNS_FORWARDED_CONNECTIONS INGRESS_CONNECTIONS INGRESS_CLIENT_SHARE
- test: node/src/pods/admission.rs pods_stop_exactly_at_the_default_limit
  limits:
    node: MAX_PODS
- test: node/src/volumes/memory.rs volume_size_stops_exactly_at_its_limit
  limits:
    node: SECRET_VOLUME_BYTES
- test: apiserver/src/endpoints/edge/permits.rs connections_stop_exactly_at_their_limits
  limits:
    apiserver: CONNECTIONS CONNECTIONS_PER_ADDRESS
- test: apiserver/src/endpoints/flow_control/mod.rs watches_of_all_nodes_stop_exactly_at_their_limit
  limits:
    apiserver: NODE_WATCHES
- test: apiserver/src/storage/watch_cache/watcher.rs unread_watcher_is_terminated_at_event_or_byte_limit
  limits:
    apiserver: WATCHER_EVENTS
- test: apiserver/src/storage/watch_cache/watcher.rs queued_bytes_stop_exactly_at_their_limit
  limits:
    apiserver: WATCHER_BYTES
- test: store/src/readers/tests.rs flow_with_full_queue_is_rejected_and_other_flows_are_not
  limits:
    store: RANGES_WAITING_OF_FLOW
- test: store/src/etcd/responses.rs writes_of_a_connection_stop_exactly_at_its_limit_of_unread_responses
  limits:
    store: WRITE_RESPONSES_BYTES_PER_CONNECTION
- test: store/src/etcd/responses.rs large_write_responses_are_dropped_exactly_from_the_limit_until_stalled_clients_are_closed
  limits:
    store: WRITE_RESPONSES_BYTES
- test: store/src/call_memory.rs calls_of_a_connection_stop_exactly_at_its_share
  limits:
    store: CALL_MEMORY_PERCENT_OF_CONNECTION
- test: store/src/call_memory.rs watches_wait_exactly_from_the_limit_of_unsent_bytes_but_not_for_stalled_streams
  limits:
    store: UNSENT_BYTES
- test: store/src/call_memory.rs only_the_largest_connection_is_closed_exactly_above_the_limit
  limits:
    store: CALL_MEMORY_BYTES CALL_MEMORY_SHARE
- test: apiserver/src/registry/history/content.rs queued_states_stop_exactly_at_their_limit
  limits:
    apiserver: HISTORY_QUEUE_BYTES
- test: store/src/etcd/flood.rs flood_of_pings_and_settings_closes_connection
  limits:
    store: CONTROL_FRAMES
- test: cmd/src/server/observability.rs queries_of_tenants_stop_exactly_at_their_limits
  limits:
    observability/collector: TENANT_QUERIES TENANT_QUERIES_QUEUED
- test: observability/collector/src/databases/tests.rs active_series_stop_exactly_at_their_limit_and_survive_a_restart
  limits:
    observability/collector: SERIES
- test: observability/collector/src/scrape/tests.rs concurrent_queries_stop_exactly_at_their_limit
  limits:
    observability/collector: QUERIES
- test: apiserver/src/endpoints/flow_control/mod.rs unsent_responses_stop_exactly_at_their_limit
  limits:
    apiserver: RESPONSES_BYTES
- test: apiserver/src/storage/watch_cache/watcher.rs pending_event_survives_writes_exactly_up_to_the_sweep_limit
  limits:
    apiserver: WATCHER_SWEEP_BYTES
- test: store/src/readers/tests.rs reads_that_wait_for_a_turn_stop_exactly_at_their_limit
  limits:
    store: RANGES_WAITING
- test: store/src/etcd/opening.rs throttling_begins_exactly_above_the_limit_of_malformed_requests
  limits:
    store: UNREADABLE
- test: node/dataplane/src/ingress/auth/basic.rs password_checks_stop_exactly_at_their_limit
  limits:
    node/dataplane: PASSWORD_CHECKS
- test: node/dataplane/src/dns/forward.rs queries_that_wait_in_an_outage_stop_exactly_at_their_limit
  limits:
    node/dataplane: DNS_WAITING_IN_OUTAGE

- reason: These shorten a message, a status, a log record or a page of results. They refuse no input.
  limits:
    api: FIELD_REPORTS_MAX FIELD_PATH_MAX EXCERPT_BYTES_MAX MESSAGE_BYTES_MAX WARNINGS_MAX WARNING_BYTES_MAX FIELD_ERRORS_MAX
    api/src/validate/pod_update.rs: CHANGES_NAMED
    api/cel: ERRORS_MAX
    api/crd: ERRORS_MAX UNKNOWN_FIELDS_MAX
    apiserver: AUDITED_RESPONSE_BYTES LIST_PAGE SECURITY_PODS EXPRESSION_ERRORS POLICY_KINDS TYPE_WARNINGS TYPE_WARNING_BYTES WARNINGS_CHARACTERS
      WARNING_CHARACTERS TOLERATED_ERROR_WARNINGS CLUSTER_INFO_SIGNATURES CERTIFICATES_EXPIRING HISTORY_CHANGE_BYTES HISTORY_KEYS UNREADABLE_REPORTS
    store: CLIENT_VERSIONS CLIENT_VERSION_BYTES TOP_PREFIXES TOP_DEPTH TOP_PREFIX_BYTES TOP_ROWS AUDIT_WRITES AUDIT_KEY_BYTES VERIFY_FINDINGS
      VERIFY_KEY_BYTES SLOW_LOG_LINES
    observability/collector: WARNINGS NOTIFIED_ALERTS TEXT_ALERTS ALERT_NAMES ALERT_NODE_TEXT
    observability/dashboard: TROUBLES ROUTES NODES KEYS VERSIONS VERSION_BYTES
    node/dataplane: ACCESS_LOG_FIELD_BYTES
    apiserver/src/auth/audit: CLIPPED_TEXT_BYTES CLIPPED_ITEMS
    scheduler/src/plugins/devices: REASON_BYTES
    scheduler: DECISION_BYTES ANNOTATED_BYTES
    cmd/src/server: EXPORT_RESPONSE_BYTES
    node: TERMINATION_MESSAGE TERMINATION_LOG_BYTES TERMINATION_LOG_LINES PROBE_BODY PROBE_OUTPUT LOG_LINE CONDITION_OUTPUT IMAGES_REPORTED
      CREDENTIAL_PLUGIN_REASON INSPECTED_PORTS INSPECTED_SOCKETS
    controllers: REVISION_HISTORY BALANCER_ADDRESSES GATEWAY_ADDRESSES INGRESS_EVENT_ITEMS INGRESS_STATUS_ROUTES INGRESS_STATUS_MESSAGE
      SCALING_HISTORY_BYTES

- reason: These are weights or shares in the accounting for another limit.
  limits:
    api: PATTERN_FOLD_WEIGHT INGRESS_COST_ITEM INGRESS_COST_BYTE INGRESS_COST_PATTERN INGRESS_COST_PATTERN_BYTE INGRESS_COST_SECRET
    api/cel: REQUEST_BYTES_MAX REGEX_SMALL_BYTES REGEX_COMPARISONS REGEX_CLASS_COMPARISONS
    apiserver: BODY_COST RESPONSE_MAX_PART ENCODED_MAX_PERCENT RESPONSE_CHARGED_FROM STREAMS_PART NODES_PART
    observability/logs/src/logql: REGEXP_PART_BYTES CAPTURES_OF_A_PART LABEL_OVERHEAD_BYTES
    observability/collector: LABEL_OVERHEAD
    controllers: GATEWAY_COMPRESSION_RATIO
    node/dataplane: INGRESS_SECRET_SHARE
    store: RANGE_KEY_COST CALL_COST HEADER_COST RENEWAL_COST
    scheduler/src/plugins/devices: STEP_NANOS NODE_STEPS_MIN EVALUATION_STEPS ATTRIBUTE_STEPS COST_STEPS COMPILE_STEPS

- reason: On a machine with the memory of the cap, the budget of open calls is reached first.
  limits:
    store: STREAMS_PER_CONNECTION

- reason: No input reaches this depth, because a filter or union ends at its first closing bracket.
  limits:
    api/crd: PATH_DEPTH_MAX

- reason: Only an import or an earlier release stores an invalid object. An update keeps at most this many of its errors.
  limits:
    api/src/validate/errors.rs: STORED_ERRORS_MAX

- reason: These bound what servers, agents or plugins produce, or an operator's files.
  limits:
    apiserver: USAGE_BYTES
    store: TOKEN_BYTES RESTORE_REVISION BOLT_DEPTH BOLT_BRANCH_BYTES BOLT_LEAF_BYTES BOLT_BUCKETS
    observability/collector: SCRAPE_BYTES BACKFILL_BYTES FRAME_BYTES HEALTH_BYTES
    controllers: ACME_RESPONSE_BYTES
    scheduler: SCORED_RESOURCES EXPRESSION_COST INTERFERENCE_ANNOTATION_BYTES INTERFERENCE_WORKLOADS
    node: RUNTIME_MESSAGE HOSTS_FILE SPDY_FRAME CHECKPOINT_FILE PLUGINS DEVICES CSR_RESPONSE_BYTES IMAGE_ENTRIES CREDENTIAL_PLUGIN_OUTPUT

- reason: These modules talk to other pintle processes, the kernel, or services that an administrator has set up.
  modules: [apiserver/src/auth/authz/chain, raft, store/member, client, cluster, cluster/src/upgrade/rollout, cluster/src/verify, cmd/local, cmd/src/install/upgrade,
    backup/src/s3, apiserver/src/aggregation, apiserver/src/webhook, apiserver/src/storage/encryption, apiserver/src/subresources/node_session,
    node/netlink, node/src/network, node/src/paths, node/src/dataplane, observability/logs/src/follow, observability/logs/src/spool,
    scheduler/src/extenders]

- reason: These tune caches, buffers, batches, retries and algorithms. Beyond them, work is split, delayed or done in another way.
  limits:
    api: PATTERN_CACHE_BYTES
    api/cel: CACHED_VARIABLE_BYTES_MAX REGEX_CACHE_SIZE
    apiserver: LIST_ITEM_GROWTH BODY_DRAIN_BYTES SEND_PIECE_BYTES SOCKET_UNSENT_BYTES FORWARD_HOPS TOKENS_REMEMBERED PACED_PER_CPU GZIP_FROM LONG_LIST LONG_LIST_BYTES
      LIST_PIECE LIST_PIECE_BYTES LIST_PIECES_AHEAD LONG_LISTS GZIP_IN_PIECES PACKED_FROM PACKED_NEIGHBOURS RING_EVENTS RING_BYTES AGED_AT_ONCE
      HISTORY_REVISIONS HISTORY_NODES PAGE_KEYS PAGES_AHEAD EVENTS_DEFERRED_ABOVE EVENTS_FAILURES PRESENTED_STEP WATCH_CHUNK PAST_REVISIONS
      PAST_REVISIONS_OF_FEW WATCH_TURN PATCH_RETRIES LARGE_PATCH_BYTES LARGE_PATCHES UPDATE_RETRIES NAME_RETRIES CLAIM_RETRIES QUOTA_TURNS
      DELETE_PARALLEL LEASE_OBJECTS CONVERSION_BYTES PRESENTED CLEANUPS MERGED_TOLERATIONS USAGE_PARALLEL CERTIFICATE_LONG_LIFE CERTIFICATE_NOTICE
      CERTIFICATE_IN_USE COLLECTING_CONNECTIONS HISTORY_QUEUE
    apiserver/src/auth/audit: BUDGET_BYTES BUDGET_BYTES_PER_SECOND BUDGETS
    controllers: WORKERS SPARE_WORKERS RECENT_KEYS RESYNC_PAUSE_FACTOR POD_BURST POD_BURST_BYTES SLOW_START REPACKED_PAIRS SLICE_ENDPOINTS
      COLLECT_RETRIES OWNER_QUIET_RETRIES ORPHANED_OWNERS ENDED_PODS UNCOUNTED_PODS MISSED_RUNS NAMESPACE_PAGE NAMESPACE_DELETES NAMESPACE_GROUPS
      NODE_POD_WRITES COUNTDOWN_CHECKPOINTS LARGE_ZONE ZONE_LOST_PERCENT ZONE_LOSSES REVISION_NAMES REVISION_PREFIX DAEMON_BURST SCALE_TRIES
      DNS_ENDPOINTS INGRESS_POLLED_NODES INGRESS_POLICY_PODS ACME_ORDERS ACME_RETRY_MINUTES LEGACY_TOKEN_UNUSED_DAYS FENCING_DELETIONS
      GATEWAY_FIT_ROUNDS
    node: JOINS STATUS_WAITING STATUS_IN_FLIGHT STARTS_IN_FLIGHT CNI_STARTS_IN_FLIGHT SIMULATED_SLOWDOWN REFERENCES_CACHED VOLUME_OPERATIONS
      STREAM_FRAMES FRAME_BYTES LOG_ROTATE_BYTES LOG_FILES NFT_CACHED_BYTES PROXY_VERIFY_SHARE PROXY_LISTING PROXY_SETS PROXY_CONNECTIONS BALANCER_CANDIDATES
      ADDRESS_HEARTBEAT_TICKS ADDRESS_SILENCE_TICKS ADDRESS_PROBES ADDRESS_STAGGER_TICKS ADDRESS_SETTLE_TICKS ADDRESS_ABSENCE_TICKS
      ADDRESS_AGENT_TICKS ADDRESS_DRAIN_TICKS CHECKPOINT_RATE PRESSURE_SHARE EVICTION_GRACE CLONES DELETED_VOLUMES_MARGIN_BYTES
      CREDENTIAL_CACHE_ENTRIES
    node/dataplane: DNS_CACHE DNS_CACHED_BYTES DNS_CACHED DNS_TTL DNS_UDP_PLAIN DNS_UDP_EDNS INGRESS_TRIES INGRESS_RESENDS INGRESS_REPLAY_BYTES
      INGRESS_REPLAY_MEMORY INGRESS_SMALL_BODY INGRESS_KEEPALIVE_PROBES ACCESS_LOG_QUEUE ACCESS_LOG_BATCH ACCESS_LOG_FILE_BYTES
      ACCESS_LOG_ROTATED_FILES INGRESS_SUSPECTS INGRESS_PROBES INGRESS_IDLE_CONNECTIONS
    observability/collector: LEAST_BYTES RESERVE_BYTES AUDIT_SPOOL_BYTES CHANGES_SPOOL_BYTES AUDIT_OVERFLOW_SHARE DELETED_PODS JOURNAL_BYTES PAGE_PODS
      JOURNAL_BATCH SERVER_SERIES_RESERVE SCRAPE_SLOTS SCRAPE_BATCH SAME_TIME_MILLIS POD_SCRAPES NAMESPACE_SCRAPES RULE_EVALUATIONS EXPORT_SAMPLES
      EXPORT_LINE_BYTES EXPORT_BACKLOG_BYTES EXPORT_PAGES PULLS_A_SECOND PULLS APPENDS EVENTS WRITES SAMPLES_CHUNK_BYTES LEAST_MEMORY_BYTES
      DEFAULT_MEMORY_BYTES CANCEL_AT_PERCENT PROCESS_NICENESS QUERY_NICENESS ROUND_NOTIFICATIONS GROUP_INTERVALS
    observability/dashboard: STARTING_SECONDS
    observability/logs/src/archive: LEAST_BYTES APPEND_BYTES STREAM_BYTES LOG_BYTES LOG_SHARE AGE_SHARE CURSORS_BYTES CURSORS_SHARE CURSOR_BYTES
      CHUNK_BYTES MOST_CHUNK_BYTES CONTENTS_BYTES LEVEL LAST_NUMBER BLOCK_BYTES FILTER_SHARE ROWS_PER_BIT PAGE_BYTES PROBES THREADS FILES_ALONE
      LABEL_CACHE_BYTES PARSED_LABELS_BYTES
    observability/logs/src/logql: NEEDLES SAMPLED_LINES
    observability/metrics/src/promql: WORK_BETWEEN_CHECKS LOOKBACK SUBQUERY_STEP VIEW_STEP
    observability/metrics/src/tsdb: MINUTE HOUR TIME OWN_TIME BATCH JUMP_BACK JUMP_FORWARD OVERDUE DOUBT GAP HEAD_SPAN HEAD_BYTES_A_SERIES
      HEAD_BYTES_LEAST HEAD_OVERFILL LABEL_BYTES_A_SERIES ENDED_LEAST HEAD_SAMPLES LOG_WAITING LOG_REPLAY_BYTES LOG_LABEL_BYTES CHUNK_SAMPLES
      BLOCK_SAMPLES LABEL_PAGE PAGE FRAME_BYTES INDEX_BYTES WINDOWS AGE_PARTS WINDOW_LEAST SPACE_PARTS MERGE_BYTES MERGE_BLOCKS EXPORT_WEIGHT
      IMPORT_WEIGHT WORK_A_BYTE
    scheduler: BINDINGS MIN_FEASIBLE_NODES MIN_PERCENTAGE DEFAULT_MILLI_CPU DEFAULT_MEMORY IMAGE_MIN IMAGE_MAX_PER_CONTAINER MAX_SCORE
      PREEMPTION_PERCENTAGE MIN_PREEMPTION_NODES TRACKED_NOMINATIONS TOPOLOGIES PREEMPTION_WAYS GANG_REST GANG_WRITES INDEXED_TERM_VALUES
      EXPRESSION_CACHED_NODES LOCALITY_NAME_BYTES LOCALITY_REGISTRIES INTERFERENCE_MENTIONS
    scheduler/src/plugins/devices: SELECTOR_LISTS SELECTOR_CACHE_BYTES SELECTOR_COMPILED_BYTES CACHED_RESULTS WRITES EAGER_SLICES
    store: KEY_INDEX_BYTES KEY_SEGMENT_KEYS KEY_SEGMENT_KEYS_LEAST KEY_SEGMENT_VALUE_BYTES_LEAST KEY_SEGMENT_DEAD_ROWS KEY_SEGMENT_DEAD_ROWS_PER_KEY
      KEY_SEGMENT_LOAD_BYTES KEY_SEGMENT_DELETIONS KEY_SEGMENT_DELETION_REVISIONS SORTED_LOOKUPS HASH_SCAN_ROWS HISTORY_READS_OF_CONNECTION
      PASSWORD_HASHES TOKENS LEASE_EXPIRIES_PER_TICK LEASE_RENEWALS_BATCH LEASE_BATCHES_IN_FLIGHT LEASE_RENEWALS_READ_AHEAD LEASE_RENEWALS_LOGGED
      DISK_MARGIN_BYTES DISK_SNAPSHOT_BYTES DISK_FLUSH_TICKS DISK_ENTRIES_KEPT HEAD_INDEX_BYTES RANGE_CACHE_BYTES CACHED_PART_ROWS
      CACHED_PART_ROWS_LEAST CACHED_PART_BYTES CACHED_PART_CHANGES CACHED_PART_CHANGES_MOST CACHE_RECENT_CHANGES CACHE_RECENT_BYTES BLOCK_EXPANSION
      BLOCKS_LEAST IDLE_WRITES_BYTES HEAD_VALUE_BYTES RING_REVISIONS RING_BYTES SHARED_ENCODING_BYTES WATCHER_QUEUE_REVISIONS WATCHER_QUEUE_BYTES
      WATCH_BATCH_REVISIONS WATCH_BATCH_BYTES WATCH_RESPONSES_BYTES HISTORY_READERS RANGE_READERS RANGE_READERS_OF_FLOW SLICE_BYTES ROW_COST
      BRIEF_BYTES BRIEF_PASSED BRIEF_BUDGET READER_REST PIECES_FROM KV_OVERHEAD PIECE_BYTES READER_NICENESS SCRUB_NICENESS SCRUB_ENTRIES
      SCRUB_SEEK_ROWS SCRUB_ROWS SCRUB_BYTES SCRUB_REMOVED SCRUB_DELETES RECLAIM_ROWS RECLAIM_STEP_BYTES FRAGMENTATION_ALERT_BYTES SCRUB_REST
      SMALL_RESPONSE_BYTES STREAM_FIRST_KEYS STREAM_CHUNK_KEYS STREAM_CHUNK_BYTES SNAPSHOT_PIECE SNAPSHOT_MESSAGES RESTORE_BATCH TOP_WAITING
      AUDIT_LINES AUDIT_BYTES LINGER_READS READ_IN_A_TURN BOLT_CHECK_BYTES CENSUS_BUCKET CENSUS_BEYOND_BYTES CENSUS_BUCKETS CENSUS_RECENT
      STREAM_WINDOW CONNECTION_WINDOW VERIFY_READ_AHEAD VERIFY_PROGRESS_ROWS COMPACTION_THREADS COMPACTION_NICENESS
