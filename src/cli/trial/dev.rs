//! `raftmq dev`: one node that needs no settings.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use raftmq_api::{ProblemKind, Request, Service};
use raftmq_client::{Client, ClientConfig};
use raftmq_cluster::reachable_address;
use raftmq_message::topic::AUTO_CREATE_TOPIC;
use raftmq_world::World;
use tokio::time::{sleep, timeout};

use super::seed;
use crate::cli::target::DEFAULT_NAME_SERVER;
use crate::cli::trial_directory::{PORT_OFFSET_MAX, Ports};
use crate::config::dev_addresses::{DevAddresses, container_routes};
use crate::config::{BrokerArgs, Config, ConfigError, SettingFlags, Sources};
use crate::http_client::group::AdminClient;
use crate::http_client::remote::RemoteService;
use crate::output::print_line;
use crate::security::setup::{NODE_FILES, NODE_SETTINGS, SecurityFolder};
use crate::security::world_of_node;

/// The addresses are printed after this time even if no route has appeared, as happens if topics are not created automatically.
const ROUTE_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const SEED_HELP: &str = "These variables create topics and consumer groups at the start:
  RAFTMQ_DEV_TOPICS=Orders,Pay:4:fifo  NAME[:QUEUES][:normal|fifo|delay|transaction|priority|lite]
  RAFTMQ_DEV_GROUPS=billing,bank:fifo  NAME[:fifo]";

#[derive(clap::Args, Clone, Debug)]
#[command(after_help = SEED_HELP)]
pub(crate) struct DevArgs {
    /// Add this number to all ports. The data is then in ~/.raftmq/dev-N instead of ~/.raftmq/dev
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(u16).range(..=PORT_OFFSET_MAX))]
    port_offset: u16,
    /// Turn on TLS and access control, and create certificates, an administrator and a client account. Once you have used
    /// this flag, TLS and access control stay on for this data directory
    #[arg(long)]
    secure: bool,
    #[command(flatten)]
    settings: SettingFlags,
}

/// The steps after the start: topics and groups to create, and the first output.
#[derive(Default)]
pub(crate) struct Welcome {
    seed: Vec<(String, Request)>,
    /// The settings for clients, if their secrets are new.
    client_settings: String,
    /// The command that logs in, if that is needed.
    login: Option<String>,
}

impl DevArgs {
    pub(crate) fn prepare(&self, world: &World) -> anyhow::Result<(Config, Welcome)> {
        let seed = seed::operations()?;
        let (mut config, welcome) = self.prepare_security(world)?;
        let args = &mut config.args;
        let serves_neighbours =
            args.advertise.is_none() && args.listen.ip().is_unspecified() && container_routes().is_some();
        if serves_neighbours {
            args.advertise = Some(on_loopback(args.listen));
        }
        args.dev = Some(Arc::new(DevAddresses {
            advertised: args.advertise.clone().unwrap_or_else(|| args.listen.to_string()),
            client_port: args.listen.port(),
            serves_neighbours,
            mapped: Default::default(),
            network: world.network.clone(),
        }));
        Ok((config, Welcome { seed, ..welcome }))
    }

    /// Returns the node's settings, after creating the files that `--secure` needs.
    fn prepare_security(&self, world: &World) -> anyhow::Result<(Config, Welcome)> {
        let plain = self.sources()?.resolve()?;
        let folder = SecurityFolder::within(&plain.args.dir)?;
        if !self.secure && !folder.has_node() {
            return Ok((plain, Welcome::default()));
        }
        let advertised =
            plain.args.advertise.as_deref().and_then(|address| Some(address.rsplit_once(':')?.0.to_owned()));
        let listening = Some(plain.args.listen.ip()).filter(|ip| !ip.is_unspecified());
        let hosts: Vec<_> = advertised.into_iter().chain(listening.map(|ip| ip.to_string())).collect();
        let secrets = folder.prepare_local(&hosts, world.clock.now_ms())?;
        let mut sources = self.sources()?;
        NODE_FILES.into_iter().for_each(|(key, file)| sources.set_default(key, folder.path.join(file)));
        NODE_SETTINGS.into_iter().for_each(|(key, value)| sources.set_default(key, value));
        let client_settings = secrets.map(|secrets| folder.client_settings(&secrets)).unwrap_or_default();
        Ok((
            sources.resolve()?,
            Welcome { client_settings, login: Some(folder.login_command("client")), seed: Vec::new() },
        ))
    }

    /// Returns the settings of a node that founds a group alone. Flags, variables and a named file can change them.
    fn sources(&self) -> Result<Sources, ConfigError> {
        let mut sources = Sources::read(self.settings.clone(), false)?;
        let ports = Ports { offset: self.port_offset };
        let name = if self.port_offset == 0 { "dev".to_owned() } else { format!("dev-{}", self.port_offset) };
        sources.set_default(
            "dir",
            PathBuf::from(std::env::var_os("HOME").unwrap_or_default()).join(".raftmq").join(name),
        );
        let is_in_container = container_routes().is_some();
        for (key, mut value) in ports.addresses(1) {
            // A mapped port does not lead to the container's loopback.
            if is_in_container && key != "raft" {
                value.set_ip(Ipv4Addr::UNSPECIFIED.into());
            }
            sources.set_default(key, value.to_string());
        }
        for (key, value) in [("id", "1"), ("found", "true"), ("log", "warn,openraft=error")] {
            sources.set_default(key, value);
        }
        let text =
            |key| sources.value(key).map(|value| value.to_string_lossy().into_owned()).unwrap_or_default();
        let peers = format!("{}={}", text("id"), text("raft"));
        // The port below an address that the user has chosen may be meant for something else.
        let has_usual_port = text("listen").ends_with(&format!(":{}", ports.client(1, 0).port()));
        sources.set_default("peers", peers);
        if has_usual_port {
            sources.set_default("vip", "true");
        }
        Ok(sources)
    }
}

fn on_loopback(listen: SocketAddr) -> String {
    reachable_address(&listen.to_string(), "127.0.0.1:0")
}

impl Welcome {
    /// Waits until clients can send, creates the topics and groups, and then prints how to go on.
    pub(crate) async fn print(self, args: &BrokerArgs, world: World) -> anyhow::Result<()> {
        let world = world_of_node(&args.security, &world);
        let own = args.namesrv_listen.map(on_loopback);
        let name_servers = args.namesrv.as_ref().map(|all| all.join(";")).or(own).unwrap_or_default();
        let client = Client::new(ClientConfig { world: world.clone(), ..ClientConfig::new(&name_servers) });
        let _ = timeout(ROUTE_TIMEOUT, async {
            while client.routes().get_for_sending(AUTO_CREATE_TOPIC).await.is_err() {
                sleep(POLL_INTERVAL).await;
            }
            if self.login.is_some() {
                AdminClient {
                    network: &*world.network,
                    addr: args.local_admin_address().to_string(),
                    broker: None,
                }
                .wait_for_users()
                .await;
            }
        })
        .await;
        let node = RemoteService::new(world.network.clone(), vec![args.local_admin_address().to_string()]);
        for (origin, operation) in self.seed {
            if let Err(problem) = node.execute(operation).await
                && problem.kind != ProblemKind::Exists
            {
                return Err(ConfigError::from(format!("{origin}: {problem}")).into());
            }
        }
        let flag = if name_servers == DEFAULT_NAME_SERVER {
            String::new()
        } else {
            format!(" --namesrv '{name_servers}'")
        };
        let scheme = args.security.scheme();
        let security = self.login.as_ref().map(|_| format!("security     {}\n", args.security.summary()));
        let security = security.unwrap_or_default();
        let (client_settings, login) =
            (self.client_settings, self.login.map(|command| command + "\n  ").unwrap_or_default());
        // The node serves even if nobody reads its output.
        let _ = print_line(format_args!(
            "RaftMQ runs with one node, so its messages have no second copy. Ctrl-C stops it.\n\n\
         data         {}\n\
         name server  {name_servers}\n\
         gRPC         {admin}\n\
         web UI       {scheme}://{admin}/ui\n\
         admin        {scheme}://{admin}/cluster\n{security}{client_settings}\n\
         In another terminal:\n\n  \
         {login}raftmq send{flag} Orders \"two coffees\"\n  \
         raftmq receive{flag} Orders",
            args.dir.display(),
            admin = args.local_admin_address(),
        ));
        Ok(())
    }
}
