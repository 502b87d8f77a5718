//! Names of earlier releases, kept so that code written against them compiles.

pub mod csi {
    pub use crate::csi::volume_limits as room;
}

pub mod devices {
    pub use crate::devices::allocator as shelf;
}

pub mod pods {
    pub use crate::pods::observed as seen;
}
