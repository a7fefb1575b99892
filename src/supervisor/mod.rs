//! Keeps a broker process running.
//!
//! | module | content |
//! |---|---|
//! | `supervise` | keeps the clients' sockets open, and restarts the broker when it ends or hangs |
//! | `name_server_port` | a name server within the supervisor, which answers while no broker is running |
//! | `watchdog` | reports to systemd or the supervisor that this process serves and does not hang |
//! | `occupied` | waits until an earlier process has released addresses and directories |
//! | `signals` | signals that stop a process, and time limits for stopping |

pub(crate) mod name_server_port;
pub(crate) mod occupied;
pub(crate) mod signals;
pub(crate) mod supervise;
pub(crate) mod watchdog;
