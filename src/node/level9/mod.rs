//! The logins of a cluster that still uses the journal. See `raftmq_cluster::level9`.

mod logins;
mod refused_users;

pub(super) use logins::keep_current;
