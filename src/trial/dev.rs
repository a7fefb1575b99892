//! `raftmq dev`: one node that needs no settings.

use std::path::PathBuf;
use std::time::Duration;

use raftmq_client::{Client, ClientConfig};
use raftmq_message::topic::AUTO_CREATE_TOPIC;
use raftmq_world::{World, print_line};
use tokio::time::{sleep, timeout};

use super::directory::{PORT_OFFSET_MAX, Ports};
use crate::client_command::DEFAULT_NAME_SERVER;
use crate::config::{BrokerArgs, Config, ConfigError, SettingFlags, Sources};

/// The addresses are printed after this time even if no route has appeared, as happens if topics are not created automatically.
const ROUTE_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(clap::Args, Clone, Debug)]
pub(crate) struct DevArgs {
    /// Add this number to all ports. The data is then in ~/.raftmq/dev-N instead of ~/.raftmq/dev
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(u16).range(..=PORT_OFFSET_MAX))]
    port_offset: u16,
    #[command(flatten)]
    settings: SettingFlags,
}

impl DevArgs {
    /// Returns the settings of a node that founds a group alone. Flags, variables and a named file can change them.
    pub(crate) fn config(&self) -> Result<Config, ConfigError> {
        let mut sources = Sources::read(self.settings.clone(), false)?;
        let ports = Ports { offset: self.port_offset };
        let name = if self.port_offset == 0 { "dev".to_owned() } else { format!("dev-{}", self.port_offset) };
        sources.set_default(
            "dir",
            PathBuf::from(std::env::var_os("HOME").unwrap_or_default()).join(".raftmq").join(name),
        );
        for (key, value) in ports.addresses(1) {
            sources.set_default(key, value.to_string());
        }
        for (key, value) in [("id", "1"), ("found", "true"), ("log", "warn,openraft=error")] {
            sources.set_default(key, value);
        }
        let text =
            |key| sources.value(key).map(|value| value.to_string_lossy().into_owned()).unwrap_or_default();
        let peers = format!("{}={}", text("id"), text("raft"));
        sources.set_default("peers", peers);
        sources.resolve()
    }
}

/// Waits until clients can send, and then prints how.
pub(crate) async fn print_welcome(args: &BrokerArgs, world: World) {
    let own = args.namesrv_listen.map(|address| address.to_string());
    let name_servers = args.namesrv.as_ref().map(|all| all.join(";")).or(own).unwrap_or_default();
    let client = Client::new(ClientConfig { world, ..ClientConfig::new(&name_servers) });
    let _ = timeout(ROUTE_TIMEOUT, async {
        while client.routes().get_for_sending(AUTO_CREATE_TOPIC).await.is_err() {
            sleep(POLL_INTERVAL).await;
        }
    })
    .await;
    let flag = if name_servers == DEFAULT_NAME_SERVER {
        String::new()
    } else {
        format!(" --namesrv '{name_servers}'")
    };
    // The node serves even if nobody reads its output.
    let _ = print_line(format_args!(
        "RaftMQ runs with one node, so its messages have no second copy. Ctrl-C stops it.\n\n\
         data         {}\n\
         name server  {name_servers}\n\
         admin        http://{}/cluster\n\n\
         In another terminal:\n\n  \
         raftmq send{flag} Orders \"two coffees\"\n  \
         raftmq receive{flag} Orders",
        args.dir.display(),
        args.admin,
    ));
}
