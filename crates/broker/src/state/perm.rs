//! Permission bits of topics, with the values of RocketMQ's `PermName`.

/// Clients may pull from the topic.
pub const READ: u32 = 4;
/// Clients may send to the topic.
pub const WRITE: u32 = 2;
/// Clients may do both.
pub const READ_WRITE: u32 = READ | WRITE;
/// Automatically created topics may inherit the topic's configuration.
pub const INHERIT: u32 = 1;
