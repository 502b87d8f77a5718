//! Requests that are not plain reads and writes of a stored object.
//!
//! [`reviews`] serves the virtual resources, and passes `pods/binding` to [`binding`] and `pods/eviction` to
//! [`eviction`]. [`connect`] serves log, exec, attach, port-forward and proxy, over a [`node_session`].

pub(crate) mod binding;
pub(crate) mod conditions;
pub mod connect;
pub(crate) mod eviction;
pub(crate) mod node_session;
pub mod reviews;
