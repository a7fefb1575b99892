//! Shares a client's Telemetry stream among the broker groups that it uses through one connection. Each of them gets its settings,
//! and can send it commands, such as the checks of transactions.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, FuturesUnordered};
use futures_util::{FutureExt, StreamExt, TryStreamExt};
use raftmq_grpc::ProtoMessage;
use raftmq_grpc::pb::telemetry_command::Command;
use raftmq_grpc::pb::{Settings, Status, TelemetryCommand};
use tokio::sync::{broadcast, mpsc, watch};
use tokio::time::{Instant, sleep};

use super::authorization::Caller;
use super::call::Call;
use super::consumer_settings::{Answers, SettingsChoice};
use super::leg::Leg;
use super::legs::Legs;
use super::telemetry::{self, Commands};
use crate::network::grpc_connection::ConnectionState;
use crate::network::shares::{Budget, guarded};

/// The pause before a broker group's stream is opened again doubles from the first value up to the second.
const REOPEN_PAUSE_MIN: Duration = Duration::from_millis(200);
const REOPEN_PAUSE_MAX: Duration = Duration::from_secs(10);
/// This many results of commands can wait for a slow broker group.
const RESULTS_MAX: usize = 4;

struct Sharing {
    legs: Arc<Legs>,
    call: Call,
    settings: watch::Receiver<Option<Bytes>>,
    answers: watch::Sender<Answers>,
    results: broadcast::Sender<Bytes>,
    output: mpsc::Sender<Bytes>,
}

fn settings_in(command: &Bytes) -> Option<Settings> {
    match TelemetryCommand::decode(command.clone()).ok()?.command? {
        Command::Settings(settings) => Some(settings),
        _ => None,
    }
}

/// Returns a command of the connection's own broker group as the client gets it.
async fn with_chosen_settings(choice: SettingsChoice, command: Bytes) -> Bytes {
    let Some(own) = settings_in(&command) else { return command };
    let chosen = Command::Settings(Box::pin(choice.choose(own)).await);
    TelemetryCommand { status: Some(Status::ok()), command: Some(chosen) }.encode_to_vec().into()
}

/// The client gets one answer to its settings. The stream of the connection's own broker group decides when the client's stream ends.
pub(super) fn start(legs: Arc<Legs>, call: Call, caller: Caller, input: Commands) -> Commands {
    let settings = watch::Sender::new(None);
    let results = broadcast::Sender::new(RESULTS_MAX);
    let (output, mut commands) = mpsc::channel(1);
    let answers = watch::Sender::new(Answers::new());
    let choice = SettingsChoice { legs: legs.clone(), call: call.clone(), answers: answers.subscribe() };
    let mut sharing = Sharing {
        legs,
        call: call.clone(),
        settings: settings.subscribe(),
        answers: answers.clone(),
        results: results.clone(),
        output,
    };
    sharing.call.metadata.timeout_ms = None;
    raftmq_world::spawn(sharing.run());
    let account = call.outlet.account.clone();
    let input = input.inspect_ok(move |command| {
        let copy = guarded(Bytes::copy_from_slice(command), account.claim(Budget::Input, command.len()));
        if settings_in(command).is_some() {
            answers.send_replace(Answers::new());
            settings.send_replace(Some(copy));
        } else {
            // This fails if no other broker group listens.
            let _ = results.send(copy);
        }
    });
    let of_others = stream::poll_fn(move |cx| commands.poll_recv(cx)).map(Ok);
    let own = telemetry::start(call, caller, input.boxed())
        .and_then(move |command| with_chosen_settings(choice.clone(), command).map(Ok));
    stream::select(own, of_others).boxed()
}

impl Sharing {
    async fn run(self) {
        let mut joined = self.legs.joined.subscribe();
        let mut settings = self.settings.clone();
        let mut served = BTreeSet::new();
        let mut streams = FuturesUnordered::new();
        loop {
            for broker in &*joined.borrow_and_update() - &served {
                served.insert(broker.clone());
                streams.push(self.keep_open(broker));
            }
            tokio::select! {
                biased;
                changed = settings.changed() => if changed.is_err() { return },
                Ok(()) = joined.changed() => {}
                Some(retired) = streams.next() => {
                    self.legs.joined.send_if_modified(|all| all.remove(&retired));
                    served.remove(&retired);
                }
            }
        }
    }

    /// Returns the name of the broker group once it is retired.
    async fn keep_open(&self, broker: String) -> String {
        let mut pause = REOPEN_PAUSE_MIN;
        while !self.call.context.is_retired(&broker) {
            let began = Instant::now();
            if let Some(leg) = self.legs.to(&broker).await {
                tokio::select! {
                    biased;
                    () = leg.state.wait_for(ConnectionState::Ending) => {}
                    _ = self.pass_commands(&broker, &leg) => {}
                }
            }
            pause = if began.elapsed() > REOPEN_PAUSE_MAX {
                REOPEN_PAUSE_MIN
            } else {
                (pause * 2).min(REOPEN_PAUSE_MAX)
            };
            sleep(pause).await;
        }
        broker
    }

    /// Returns `None` when the stream has ended.
    async fn pass_commands(&self, broker: &str, leg: &Leg) -> Option<()> {
        let mut commands = leg.open_telemetry(&self.call, self.input()).await?;
        loop {
            let command = commands.next().await?.ok()?;
            match settings_in(&command) {
                Some(answer) => self.answers.send_modify(|all| all.extend([(broker.to_owned(), answer)])),
                None => self.output.send(command).await.ok()?,
            }
        }
    }

    /// Returns the client's present settings, followed by all that it sends from now on.
    fn input(&self) -> BoxStream<'static, Bytes> {
        let mut settings = self.settings.clone();
        settings.mark_changed();
        let commands = stream::unfold(
            (settings, self.results.subscribe()),
            |(mut settings, mut results)| async {
                let command = tokio::select! {
                    biased;
                    changed = settings.changed() => changed.ok().map(|()| settings.borrow_and_update().clone())?,
                    result = results.recv() => Some(result.ok()?),
                };
                Some((stream::iter(command), (settings, results)))
            },
        );
        commands.flatten().boxed()
    }
}
