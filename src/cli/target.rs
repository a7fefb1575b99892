//! Decides which cluster a command talks to. The first of these counts: a flag, a variable, the selected
//! context, a trial group in the current folder, the secured node of this host, the default address.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

use anyhow::Context;
use clap::Args;
use futures_util::TryFutureExt;
use futures_util::future::BoxFuture;
use raftmq_api::{Problem, ProblemKind};
use raftmq_tls::PeerKind;
use raftmq_world::{Credentials, Listener, Network, Stream, World};

use crate::cli::contexts::Contexts;
use crate::cli::identity::leads_elsewhere;
use crate::cli::trial_directory::{NODES, TrialDirectory};
use crate::config::{Config, SettingFlags, Sources};
use crate::http_client::group::{AdminClient, is_loopback};
use crate::http_client::remote::first_answering;
use crate::security::{CLIENT_VARIABLE_PREFIX, ClientLogin, Security};

pub(crate) const DEFAULT_ORIGIN: &str = "the default";
const DEFAULT_ADDRESS: &str = "127.0.0.1:8081";
pub(crate) const DEFAULT_NAME_SERVER: &str = "127.0.0.1:9876";
pub(crate) const DEFAULT_TRIAL_FOLDER: &str = ".cluster";

// The flags that name a cluster.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct TargetArgs {
    /// The HTTP addresses of nodes. The first node that can serve the request is used. Default: see `raftmq context show`
    #[arg(long, global = true, value_name = "HOST:PORT,...", value_delimiter = ',')]
    pub(crate) addr: Vec<String>,
    /// Use the addresses and the login of this context
    #[arg(long, global = true, value_name = "NAME")]
    pub(crate) context: Option<String>,
}

#[derive(Clone)]
pub(crate) struct Target {
    /// There is at least one.
    pub(crate) addresses: Vec<String>,
    /// `None` if a node has to name them.
    name_servers: Option<String>,
    /// Says where the addresses come from.
    pub(crate) origin: String,
    /// Its network has the login.
    pub(crate) world: World,
}

pub(crate) fn variable(name: &str) -> Option<String> {
    std::env::var(format!("{CLIENT_VARIABLE_PREFIX}{name}")).ok().filter(|value| !value.trim().is_empty())
}

/// Returns the name of the context that commands use if no flag or variable gives an address.
fn selected_context(contexts: &Contexts) -> Option<String> {
    variable("CONTEXT").or_else(|| contexts.selected.clone())
}

/// Reads a list of addresses, which may be URLs. An empty one is an error, as a script's unset variable must
/// not select the default cluster.
pub(crate) fn parse_addresses(list: &str) -> Result<Vec<String>, Problem> {
    let bare =
        |url: &str| url.rsplit("://").next().unwrap_or_default().trim().trim_end_matches('/').to_owned();
    let addresses: Vec<_> = list.split([',', ';']).map(bare).filter(|address| !address.is_empty()).collect();
    let has_port = |own: &String| own.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    if addresses.is_empty() || !addresses.iter().all(has_port) {
        return Err(ProblemKind::Invalid.with(format!("{list:?} is not an address: write HOST:PORT")));
    }
    Ok(addresses)
}

impl TargetArgs {
    pub(crate) fn is_named(&self) -> bool {
        !self.addr.is_empty() || self.context.is_some()
    }

    /// Returns these flags, or the addresses if the flags name no cluster.
    pub(crate) fn or_addresses(&self, addresses: &[String]) -> Self {
        if self.is_named() { self.clone() } else { Self { addr: addresses.to_vec(), context: None } }
    }

    pub(crate) fn resolve(&self, world: &World) -> anyhow::Result<Target> {
        let of_variables = |addresses: Vec<String>, name_servers: Option<String>, origin: &str| {
            let world = ClientLogin::of_environment().apply(world)?;
            anyhow::Ok(Target { addresses, name_servers, origin: origin.to_owned(), world })
        };
        let flag = (!self.addr.is_empty()).then(|| parse_addresses(&self.addr.join(","))).transpose()?;
        if let Some(name) = &self.context {
            let target = Target::of_context(&Contexts::read()?, name, ClientLogin::default(), world)?;
            let Some(addresses) = flag else { return Ok(target) };
            if !addresses.iter().all(|address| target.addresses.contains(address)) {
                let problem = format!(
                    "--addr names a node that is not in the context {name}: give only one of --addr and \
                     --context"
                );
                return Err(ProblemKind::Invalid.with(problem).into());
            }
            return Ok(Target { addresses, ..target });
        }
        if let Some(addresses) = flag {
            return match Target::of_selected_context_with(&addresses, world) {
                Some(target) => Ok(Target { addresses, ..target }),
                None => of_variables(addresses, None, "a flag"),
            };
        }
        if let Some(list) = variable("ADDR") {
            return of_variables(parse_addresses(&list)?, variable("NAMESRV"), "RAFTMQ_CLIENT_ADDR");
        }
        let contexts = Contexts::read()?;
        if let Some(name) = selected_context(&contexts) {
            return Target::of_context(&contexts, &name, ClientLogin::of_environment(), world);
        }
        let trial = TrialDirectory::new(Path::new(DEFAULT_TRIAL_FOLDER), None).ok();
        // A stopped group counts too, or the commands meant for it would reach the default cluster.
        match trial.filter(TrialDirectory::has_group) {
            Some(trial) => {
                of_variables(trial_addresses(&trial), Some(trial.ports.name_servers()), DEFAULT_TRIAL_FOLDER)
            }
            None if let Some(own) = Target::of_own_node(world) => Ok(own),
            None => of_variables(
                vec![DEFAULT_ADDRESS.to_owned()],
                Some(DEFAULT_NAME_SERVER.to_owned()),
                DEFAULT_ORIGIN,
            ),
        }
    }

    /// Returns the name servers and the login for a command that is an ordinary client.
    pub(crate) async fn for_client(
        &self,
        flag: Option<&str>,
        world: &World,
    ) -> anyhow::Result<(String, World)> {
        // The login of a selected context is not for the servers that a flag or a variable names.
        let named = flag.map(str::to_owned).or(variable("NAMESRV").filter(|_| variable("ADDR").is_none()));
        if let Some(list) = named.filter(|_| !self.is_named()) {
            return Ok((list, ClientLogin::of_environment().apply(world)?));
        }
        let target = self.resolve(world)?;
        Ok((target.name_servers(flag).await?, target.world))
    }
}

pub(crate) fn trial_addresses(trial: &TrialDirectory) -> Vec<String> {
    NODES.map(|node| trial.ports.admin(node).to_string()).into()
}

/// Names the context in errors of connections, as its user may have forgotten that it is selected.
#[derive(Debug)]
struct ContextNetwork {
    inner: Arc<dyn Network>,
    origin: String,
}

impl Network for ContextNetwork {
    fn listen(&self, address: SocketAddr) -> io::Result<Listener> {
        self.inner.listen(address)
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        let named = |error: io::Error| io::Error::new(error.kind(), format!("{error} (in {})", self.origin));
        Box::pin(self.inner.connect(address).map_err(named))
    }

    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<SocketAddr>> {
        self.inner.resolve(address)
    }

    fn local_ip(&self, address: &str) -> Option<IpAddr> {
        self.inner.local_ip(address)
    }

    fn credentials(&self) -> Option<&Credentials> {
        self.inner.credentials()
    }
}

impl Target {
    /// A token or key file in `overriding` takes the place of the context's own.
    fn of_context(
        contexts: &Contexts,
        name: &str,
        overriding: ClientLogin,
        world: &World,
    ) -> anyhow::Result<Self> {
        let context = contexts.get(name)?.clone();
        let origin = format!("the context {name}");
        let world = context.login.with_credentials_of(overriding).apply(world);
        let world = world.with_context(|| format!("cannot log in to {origin}"))?;
        let network = Arc::new(ContextNetwork { inner: world.network, origin: origin.clone() });
        Ok(Self {
            addresses: parse_addresses(&context.addr.join(","))?,
            name_servers: context.namesrv,
            origin,
            world: World { network, ..world },
        })
    }

    /// Returns the selected context if it has all these addresses and a login, and the variables name no other
    /// certificate authority.
    fn of_selected_context_with(addresses: &[String], world: &World) -> Option<Self> {
        let contexts = Contexts::read().ok()?;
        let name = selected_context(&contexts)?;
        let of_variables = ClientLogin::of_environment();
        if contexts.get(&name).ok()?.login.is_empty() || of_variables.has_tls() {
            return None;
        }
        let target = Self::of_context(&contexts, &name, of_variables, world).ok()?;
        addresses.iter().all(|address| target.addresses.contains(address)).then_some(target)
    }

    /// Returns the secured node of this host with its own login, if the user may read its files and has no other login.
    fn of_own_node(world: &World) -> Option<Self> {
        if !ClientLogin::of_environment().is_empty() {
            return None;
        }
        let Config { args, file, .. } =
            Sources::read(SettingFlags::default(), true).and_then(Sources::resolve).ok()?;
        if !args.security.acl && args.security.tls_cert_file.is_none() {
            return None;
        }
        Some(Self {
            addresses: vec![args.local_admin_address().to_string()],
            name_servers: None,
            origin: format!("the node's settings in {}", file?.display()),
            world: Security::load(&args.security, world).ok()?.secured(world, PeerKind::Clients),
        })
    }

    /// Returns true if a flag, a variable, a context or the settings of a node name the cluster.
    pub(crate) fn is_chosen(&self) -> bool {
        ![DEFAULT_ORIGIN, DEFAULT_TRIAL_FOLDER].contains(&&*self.origin)
    }

    /// Returns a client for the paths of the first node that answers.
    pub(crate) async fn node(&self, broker: Option<String>) -> Result<AdminClient<'_>, Problem> {
        let network = &*self.world.network;
        Ok(AdminClient { network, addr: first_answering(network, &self.addresses).await?, broker })
    }

    /// Returns the name servers of the flag or of this target, or else those that a node names.
    pub(crate) async fn name_servers(&self, flag: Option<&str>) -> anyhow::Result<String> {
        const REMEDY: &str = "name the name servers with --namesrv, RAFTMQ_CLIENT_NAMESRV or a context";
        let named = flag.or(self.name_servers.as_deref());
        if let Some(list) = named.filter(|_| !self.is_chosen()) {
            return Ok(list.to_owned());
        }
        let asked = async {
            let node = self.node(None).await?;
            anyhow::Ok((node.fetch_cluster(&node.addr).await?, node))
        };
        let default = (self.addresses[0] == DEFAULT_ADDRESS).then_some(DEFAULT_NAME_SERVER);
        let (cluster, node) = match (asked.await, named.or(default)) {
            (Ok(answer), _) => answer,
            // An application's login has no role for HTTP, and RocketMQ has no such port.
            (Err(_), Some(list)) => return Ok(list.to_owned()),
            (Err(error), None) => {
                let is_denied =
                    error.downcast_ref().is_some_and(|own: &Problem| own.kind == ProblemKind::Forbidden);
                return Err(if is_denied { error.context(REMEDY) } else { error });
            }
        };
        let local = cluster.members.iter().flat_map(|member| &member.listen).find(|own| is_loopback(own));
        if let Some(broker) = local.filter(|_| !cluster.is_reached_directly(&node.addr)) {
            let problem = format!(
                "{} is a mapped port or proxy whose broker advertises {broker}, which may lead to another \
                 cluster. Run on the node's host or, if {broker} is right, give only --namesrv",
                node.addr
            );
            return Err(ProblemKind::Invalid.with(problem).into());
        }
        if named.is_none() && !cluster.is_reached_directly(&node.addr) {
            let cause =
                "is a mapped port or a proxy, so the node's own addresses may not work from this host";
            return Err(ProblemKind::Invalid.with(format!("{} {cause}: {REMEDY}", node.addr)).into());
        }
        let host = node.addr.rsplit_once(':').unwrap_or_default().0;
        // A node calls the name server on its own host by a loopback address.
        let from_here = |address: &String| match address.rsplit_once(':') {
            Some((_, port)) if is_loopback(address) && !is_loopback(&node.addr) => format!("{host}:{port}"),
            _ => address.clone(),
        };
        let own = Vec::from_iter(cluster.name_servers.iter().map(from_here));
        let list = named.map_or_else(|| own.join(";"), str::to_owned);
        // A port that is mapped to its own number looks like no mapping.
        if leads_elsewhere(&list, &cluster, &own, &self.world).await {
            let problem = format!(
                "the name servers {list} lead to another cluster than {} does: check each of them, or run \
                 this command on the node's host",
                node.addr
            );
            return Err(ProblemKind::Invalid.with(problem).into());
        }
        Ok(list)
    }
}
