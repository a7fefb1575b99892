//! Starts and stops the members of a node as the layout of the cluster says. Without a layout, the node has the broker
//! groups of its settings.
//!
//! The layout can be outdated, so it never ends a member by itself. A member stops only if it also knows that it is outside
//! its broker group, and its data is deleted only if a change has explicitly released this node. The retirement of a
//! whole broker group is the one order that needs no confirmation.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use raftmq_cluster::layout::{DataOwner, GroupRecord, Layout, NodeRecord};
use raftmq_front::{ClusterNameServers, StandInUsers};
use raftmq_raft::{GroupId, stored_group_id};
use tokio::time::{Instant, timeout};

use crate::config::{BrokerArgs, ServedGroup};
use crate::node::member::{Member, NodeResources, has_left};
use crate::node::member_config::{MemberConfig, SharedConfig, member_dir};
use crate::node::member_set::MemberSet;
use crate::node::placement_file::{HeldGroup, PlacementFile, delete_member_data, groups_with_data};

/// A member learns of its removal a moment after the layout has it, so the two are compared at this interval too.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct Placement {
    resources: Arc<NodeResources>,
    shared: SharedConfig,
    record: NodeRecord,
    file: PlacementFile,
    /// The members of the first broker group follow each other, and the node's logins must have no gap in between.
    first_users: Arc<StandInUsers>,
    /// The broker groups that this node may belong to: it has their data, and no member has learned otherwise yet.
    with_data: BTreeSet<String>,
    /// The Raft group of each directory that has joined one.
    group_ids: BTreeMap<String, GroupId>,
    /// An idle member for each broker group of the settings that has no replica here. It looks after that broker group's ports.
    refusing: BTreeMap<String, Arc<Member>>,
    /// The time at which each retired member that still runs has left the routes.
    retired_at: BTreeMap<String, Instant>,
}

impl Placement {
    pub(crate) fn new(
        resources: Arc<NodeResources>,
        shared: SharedConfig,
        record: NodeRecord,
        file: PlacementFile,
    ) -> Self {
        let disk = &*resources.process.world().disk;
        let with_data = groups_with_data(disk, &resources.args);
        let id_of =
            |name: &String| Some((name.clone(), stored_group_id(disk, &member_dir(&resources.args, name))?));
        let group_ids = with_data.iter().filter_map(id_of).collect();
        Self {
            resources,
            shared,
            record,
            file,
            first_users: Arc::default(),
            with_data,
            group_ids,
            refusing: BTreeMap::new(),
            retired_at: BTreeMap::new(),
        }
    }

    fn args(&self) -> &BrokerArgs {
        &self.resources.args
    }

    fn group(&self, name: &str) -> Option<&GroupRecord> {
        self.file.layout.as_ref()?.groups.get(name)
    }

    /// Returns the members with which the node starts. They do not run yet.
    pub(crate) async fn first_members(&mut self) -> anyhow::Result<MemberSet> {
        self.announce_layout();
        if let Err(error) = self.delete(self.unneeded_data()).await {
            tracing::warn!(event = "disk-failure", "{error:#}");
        }
        let first = self.args().broker_name.clone();
        let wanted = self.wanted_groups();
        let unserved = self.with_data.iter().filter(|name| wanted.iter().all(|group| group.name != **name));
        unserved.for_each(|name| self.report_unserved(name));
        let member = match wanted.iter().find(|group| group.name == first) {
            Some(group) => self.new_member(group, wanted.len()).await?,
            None => {
                self.idle_member(&ServedGroup { name: first.clone(), listen: self.args().listen }).await?
            }
        };
        let members = MemberSet::new(member);
        for group in wanted.iter().filter(|group| group.name != first) {
            members.put(self.new_member(group, wanted.len()).await?);
        }
        self.refuse_clients(&members).await?;
        Ok(members)
    }

    fn report_unserved(&self, name: &str) {
        let remedy = match self.owner_of(name) {
            DataOwner::Current if self.is_copy(&self.args().broker_name) => {
                "To serve it, run `raftmq recover --as-copy` on it too"
            }
            DataOwner::Current => "To serve it, add it to the setting `group`",
            DataOwner::Retired => {
                "That broker group was given up. `raftmq log messages --dir` reads its messages"
            }
            DataOwner::Displaced => {
                "Another broker group has taken its name. Save its messages with `raftmq log messages --dir`"
            }
        };
        tracing::warn!(
            event = "host-setup",
            "{} has data of {name}, which this node does not serve. {remedy}. To reuse the name, move the \
             directory away and restart",
            member_dir(self.args(), name).display()
        );
    }

    /// Follows the layout until the future is dropped.
    pub(crate) async fn run(mut self, members: Arc<MemberSet>) {
        let mut layouts = self.resources.layout.clone();
        let mut last_failure = None;
        while layouts.wait_for(Option::is_some).await.is_ok() {
            let layout = layouts.borrow_and_update().as_deref().cloned();
            let failure = self.follow(layout, &members).await.err().map(|error| format!("{error:#}"));
            if let Some(reason) = failure.as_ref().filter(|_| failure != last_failure) {
                tracing::warn!(
                    event = "disk-failure",
                    "this node cannot apply the cluster's layout yet: {reason}"
                );
            }
            last_failure = failure;
            if let Ok(Err(_)) = timeout(CHECK_INTERVAL, layouts.changed()).await {
                return;
            }
        }
    }

    async fn follow(&mut self, layout: Option<Layout>, members: &MemberSet) -> anyhow::Result<()> {
        let stored = self.file.clone();
        self.file.layout = layout;
        self.announce_layout();
        for member in members.placed().iter() {
            let id = member.running().ok().and_then(|running| running.group.status().group_id?.parse().ok());
            self.group_ids.extend(id.map(|id| (member.name().to_owned(), id)));
        }
        let mut unneeded = self.unneeded_data();
        for member in members.placed().iter() {
            let name = member.name();
            if self.is_obsolete(name) && self.leave_routes(member).await {
                unneeded.remove(name);
            } else if self.is_obsolete(name) || self.is_dismissed(member) {
                let is_released =
                    self.group(name).is_some_and(|group| group.released.contains(&self.args().id));
                if self.owner_of(name) == DataOwner::Displaced {
                    self.report_unserved(name);
                } else if is_released && member.running().is_ok() {
                    unneeded.insert(name.to_owned());
                }
                self.stop(member, members).await;
            }
        }
        self.delete(unneeded).await?;
        self.with_data.extend(members.placed().iter().map(|member| member.name().to_owned()));
        let wanted = self.wanted_groups();
        for ServedGroup { name, listen } in &wanted {
            if let Some(group) = self.group(name).filter(|group| !group.is_retired) {
                self.file
                    .held
                    .insert(name.clone(), HeldGroup { generation: group.generation, port: listen.port() });
            }
        }
        // The file has to know a member before the member has data. After a failure, the next round writes it again.
        if self.file != stored
            && let Err(error) = self.write().await
        {
            self.file.layout = stored.layout;
            self.file.held.retain(|name, _| stored.held.contains_key(name));
            return Err(error);
        }
        for group in wanted.iter().filter(|group| members.get(&group.name).is_none()) {
            tracing::info!(
                group = group.name,
                "the layout has placed a replica of the broker group on this node"
            );
            if let Some(refusing) = self.refusing.remove(&group.name) {
                refusing.stop().await;
            }
            let member = self.new_member(group, wanted.len()).await?;
            members.put(member.clone());
            // The member reports a failed start itself, and tries again.
            drop(member.start_and_run());
        }
        self.refuse_clients(members).await
    }

    async fn refuse_clients(&mut self, members: &MemberSet) -> anyhow::Result<()> {
        for group in self.args().groups() {
            if members.get(&group.name).is_none() && !self.refusing.contains_key(&group.name) {
                let idle = self.idle_member(&group).await?;
                idle.refuse_clients();
                self.refusing.insert(group.name, idle);
            }
        }
        Ok(())
    }

    fn announce_layout(&self) {
        let Some(layout) = &self.file.layout else { return };
        let present: BTreeSet<_> =
            layout.nodes.values().filter_map(|node| node.name_server.clone()).collect();
        let former: BTreeSet<_> =
            layout.former_nodes.values().filter_map(|node| node.name_server.clone()).collect();
        let groups = layout.live_groups().map(|(name, _)| name.clone()).collect();
        self.resources.process.user_lookup().set_layout_groups(groups);
        self.resources.process.set_name_servers(ClusterNameServers { former: &former - &present, present });
    }

    fn owner_of(&self, name: &str) -> DataOwner {
        let known = self.group(name).zip(self.file.held.get(name));
        known.map_or(DataOwner::Current, |(group, held)| {
            group.owner_of(held.generation, self.group_ids.get(name).copied())
        })
    }

    fn is_copy(&self, name: &str) -> bool {
        self.group_ids.get(name).is_some_and(|id| id.is_copy())
    }

    fn is_obsolete(&self, name: &str) -> bool {
        self.owner_of(name) != DataOwner::Current
    }

    /// Returns the retired broker groups whose data this node has to delete.
    fn unneeded_data(&self) -> BTreeSet<String> {
        let is_kept = |name: &str| self.group(name).is_some_and(|group| group.keeps_data);
        self.file
            .held
            .keys()
            .filter(|name| self.owner_of(name) == DataOwner::Retired && !is_kept(name))
            .cloned()
            .collect()
    }

    /// Returns true if both the layout and the member itself say that this node is no part of the broker group.
    fn is_dismissed(&self, member: &Member) -> bool {
        let Some(group) = self.group(member.name()) else { return false };
        let own = self.args().id;
        !group.nodes.contains(&own)
            && match member.running() {
                Ok(running) => {
                    let status = running.group.status();
                    // The layout says nothing about a restored broker group, and a member that has only just started
                    // knows no members yet.
                    status.group_id.as_ref().is_none_or(|id| *id == group.id)
                        && (!running.group.has_joined() || !status.members.is_empty() && has_left(&status))
                }
                Err(_) => group.released.contains(&own) && member.has_failed(),
            }
    }

    /// Returns the broker groups for which this node needs a member, those of its settings first.
    fn wanted_groups(&self) -> Vec<ServedGroup> {
        let args = self.args();
        let of_settings = args.groups();
        let names =
            self.file.layout.iter().flat_map(|layout| layout.groups.keys()).chain(self.file.held.keys());
        let names: BTreeSet<_> =
            names.filter(|name| of_settings.iter().all(|group| group.name != **name)).collect();
        let of_layout = names.into_iter().filter_map(|name| {
            let planned = || self.record.port_of(name, self.group(name)?.slot);
            let held = self.file.held.get(name).map(|held| held.port);
            let listen = SocketAddr::new(args.listen.ip(), planned().or(held)?);
            Some(ServedGroup { name: name.clone(), listen })
        });
        let groups = of_settings.iter().cloned().chain(of_layout);
        groups.filter(|group| self.is_wanted(&group.name)).collect()
    }

    fn is_wanted(&self, name: &str) -> bool {
        let args = self.args();
        let is_founding = self.file.layout.as_ref().is_some_and(|layout| layout.is_founding(name));
        match self.group(name) {
            _ if self.file.deleting.contains(name) || self.is_obsolete(name) => false,
            // A new broker group must not take over data that an operator has restored under its name.
            Some(_) if is_founding && self.with_data.contains(name) && !self.file.held.contains_key(name) => {
                false
            }
            Some(group) if group.founders.contains(&args.id) => true,
            Some(group) if group.nodes.contains(&args.id) => true,
            // Beside a copy, a directory that is no copy would contact the original cluster.
            Some(group)
                if group.nodes.is_empty() && self.is_copy(&args.broker_name) && !self.is_copy(name) =>
            {
                false
            }
            // A member with data finds out by itself whether it still belongs to its broker group.
            Some(_) => self.with_data.contains(name),
            None => args.join_cluster.is_none() || self.with_data.contains(name),
        }
    }

    async fn config(&self, group: &ServedGroup, groups: usize) -> anyhow::Result<MemberConfig> {
        let args = self.args();
        let mut config = MemberConfig::new(args, group)?;
        if let Some((layout, record)) = self.file.layout.as_ref().zip(self.group(&group.name)) {
            config.place(args, layout, record, groups);
        }
        self.shared.complete(&mut config, args, &self.resources.process.name_servers());
        if group.name == args.broker_name {
            config.broker.stand_in_users = self.first_users.clone();
        }
        config.resolve(self.resources.process.world()).await;
        Ok(config)
    }

    async fn new_member(&self, group: &ServedGroup, groups: usize) -> anyhow::Result<Arc<Member>> {
        Ok(Arc::new(Member::new(self.config(group, groups).await?, self.resources.clone())))
    }

    async fn idle_member(&self, group: &ServedGroup) -> anyhow::Result<Arc<Member>> {
        Ok(Arc::new(Member::idle(self.config(group, 1).await?, self.resources.clone())))
    }

    /// Takes a retired broker group out of the routes. Returns true until the clients' routes have expired, because its member
    /// has to pass on the sends of gRPC producers for so long.
    async fn leave_routes(&mut self, member: &Member) -> bool {
        let Ok(running) = member.running() else { return false };
        running.server.leave_routes_for_good().await;
        let age = self.retired_at.entry(member.name().to_owned()).or_insert_with(Instant::now).elapsed();
        let is_emptied = self.group(member.name()).is_some_and(|group| group.is_retired && !group.keeps_data);
        is_emptied && self.file.layout.as_ref().is_some_and(|layout| age.as_secs() < layout.route_seconds())
    }

    async fn stop(&mut self, member: &Member, members: &MemberSet) {
        tracing::info!(
            group = member.name(),
            "the layout no longer places a replica of the broker group on this node"
        );
        member.keep_logins();
        let idle = Arc::new(Member::idle(member.member_config().clone(), self.resources.clone()));
        // The member's gRPC clients connect again as soon as it stops.
        if member.name() == self.args().broker_name {
            idle.refuse_clients();
            self.refusing.insert(member.name().to_owned(), idle.clone());
        }
        member.stop().await;
        members.put(idle);
        self.retired_at.remove(member.name());
        self.with_data.remove(member.name());
    }

    /// Deletes the data of these broker groups, and of those whose deletion was interrupted.
    async fn delete(&mut self, names: BTreeSet<String>) -> anyhow::Result<()> {
        self.file.held.retain(|name, _| !names.contains(name));
        self.file.deleting.extend(names);
        if self.file.deleting.is_empty() {
            return Ok(());
        }
        self.write().await?;
        let world = self.resources.process.world().clone();
        for name in self.file.deleting.clone() {
            let dir = member_dir(self.args(), &name);
            let node_dir = self.args().dir.clone();
            let disk = world.disk.clone();
            let deleted = world.threads.run(move || delete_member_data(&*disk, &dir, &node_dir)).await;
            deleted.context("the node stops")?.with_context(|| format!("delete the data of {name}"))?;
            self.with_data.remove(&name);
            self.group_ids.remove(&name);
            tracing::info!(group = name, "this node has deleted its data of the broker group");
        }
        let deleted = std::mem::take(&mut self.file.deleting);
        // A new member must not start while the file on the disk still orders its deletion.
        self.write().await.inspect_err(|_| self.file.deleting = deleted)
    }

    async fn write(&self) -> anyhow::Result<()> {
        let world = self.resources.process.world();
        let file = self.file.clone();
        let disk = world.disk.clone();
        let dir = self.args().dir.clone();
        let written = world.threads.run(move || file.write(&*disk, &dir)).await;
        written.context("the node stops")?.context("write the file layout")
    }
}
