//go:build e2e

// Package etcd keeps the dependencies of etcd's test package `common` in go.mod, for tests/clients/etcd-common.
package etcd

import (
	_ "go.etcd.io/etcd/tests/v3/common"
	_ "go.etcd.io/etcd/tests/v3/framework"
)
