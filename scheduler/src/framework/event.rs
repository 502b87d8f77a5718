//! Changes of the cluster that may make a pod schedulable.

use std::ops::BitOr;

use crate::state::{NodeInfo, PodInfo};

/// A cluster event with the node and pod that it concerns, where known.
#[derive(Clone, Copy, Default)]
pub struct Change<'a> {
    pub event: ClusterEvent,
    /// The node that came or changed, or that of `pod`; as it is after the change.
    pub node: Option<&'a NodeInfo>,
    /// The pod that was bound or is gone.
    pub pod: Option<&'a PodInfo>,
}

impl From<ClusterEvent> for Change<'_> {
    fn from(event: ClusterEvent) -> Self {
        Self { event, ..Self::default() }
    }
}

/// A set of kinds of changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterEvent(u16);

impl ClusterEvent {
    pub const NODE_ADDED: Self = Self(1);
    pub const NODE_LABELS: Self = Self(1 << 1);
    /// A node's taints or `spec.unschedulable` changed.
    pub const NODE_TAINTS: Self = Self(1 << 2);
    pub const NODE_ALLOCATABLE: Self = Self(1 << 3);
    /// A pod was bound.
    pub const POD_ADDED: Self = Self(1 << 4);
    /// A bound pod has changed its labels.
    pub const POD_LABELS: Self = Self(1 << 5);
    /// A bound pod is gone, has ended, or requests less.
    pub const POD_GONE: Self = Self(1 << 6);
    pub const NODE_GONE: Self = Self(1 << 7);
    /// A PVC was bound, a PV became available, or a StorageClass was added.
    pub const STORAGE: Self = Self(1 << 8);
    /// A ResourceClaim, DeviceClass, ResourceSlice or DeviceTaintRule changed.
    pub const DEVICES: Self = Self(1 << 9);
    /// The node's annotations under `pintle.io/`, or the features that it declares.
    pub const NODE_NOTES: Self = Self(1 << 10);
    /// A PodGroup came, or its gang has started.
    pub const GROUPS: Self = Self(1 << 11);

    pub const KINDS: usize = u16::BITS as usize;

    pub const fn empty() -> Self {
        Self(0)
    }

    pub const fn all() -> Self {
        Self(u16::MAX)
    }

    /// The number of each kind in the set, below [`Self::KINDS`].
    pub fn kinds(self) -> impl Iterator<Item = usize> {
        (0..Self::KINDS).filter(move |kind| self.0 >> kind & 1 == 1)
    }

    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub const fn meets(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }
}

impl BitOr for ClusterEvent {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}
