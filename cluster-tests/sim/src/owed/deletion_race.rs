//! Sends a message in the milliseconds between the log entry that deletes its topic and the commit of that entry. The topic has
//! to be empty when it is created again.

use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use raftmq_checks::sequential_producer::send_header;
use raftmq_remoting::Command;
use raftmq_remoting::codes::{request, response};
use raftmq_world::{Random, World};
use tokio::time::sleep;

use super::actors::READ_WRITE;
use super::operator::put_topic;
use super::session::{Session, TOOL, command};
use super::step::{Names, Via};
use crate::cluster::MEMBER_COUNT;
use crate::programs::ProgramState;
use crate::promise::Promise;

const RACE_PAUSE: Duration = Duration::from_millis(200);
/// The send begins less than this long after the deletion.
const SEND_DELAY_MS_MAX: u64 = 5;
/// A slower race proves nothing, because a member may have repeated the send after a failover.
const RACE_MS_MAX: i64 = 100;

struct Race {
    operator: Session,
    producer: Session,
    random: Random,
}

/// Repeats the race until the run stops.
pub(crate) async fn race_deletions(world: World, shared: ProgramState) {
    let session = || Session::new(world.clone(), Names::Apart, MEMBER_COUNT);
    let mut race = Race { operator: session(), producer: session(), random: world.random.clone() };
    let mut topic_number = 0;
    while !shared.stop.load(Ordering::Relaxed) {
        let topic = format!("Raced-{topic_number}");
        match Box::pin(race.run(&topic)).await {
            Ok(0) => {}
            Ok(end) => {
                let what = format_args!("{topic} was deleted and created again, but ends at offset {end}");
                return shared.breaches.lock().add(Promise::Deleted, what);
            }
            // A request with an unknown outcome may still take effect, so its topic is given up.
            Err(_) => {
                topic_number += 1;
                race.operator.disconnect(TOOL);
                race.producer.disconnect(TOOL);
                sleep(5 * RACE_PAUSE).await;
            }
        }
        sleep(RACE_PAUSE).await;
    }
}

impl Race {
    async fn create(&mut self, topic: &str) -> Result<()> {
        let creating = put_topic(&mut self.operator, topic.to_owned(), (1, 1), READ_WRITE, Via::Remoting);
        ensure!(Box::pin(creating).await?, "the topic is refused");
        Ok(())
    }

    /// Returns the end of the queue after the topic was created again. Fails if the outcome of a request is unknown.
    async fn run(&mut self, topic: &str) -> Result<i64> {
        self.create(topic).await?;
        let began_ms = self.operator.now_ms();
        let deletion = command(request::DELETE_TOPIC_IN_BROKER, &[("topic", &topic)]);
        let send = Command::request(request::SEND_MESSAGE_V2, send_header("racing", topic, 0).to_ext());
        let sending = async {
            sleep(Duration::from_millis(self.random.below(SEND_DELAY_MS_MAX))).await;
            Box::pin(self.producer.call(TOOL, send.with_body("late"))).await
        };
        let (is_deleted, answer) = tokio::join!(Box::pin(self.operator.tell(TOOL, deletion)), sending);
        let is_decided = matches!(answer?.code, response::SUCCESS | response::TOPIC_NOT_EXIST);
        let is_quick = self.operator.now_ms() - began_ms < RACE_MS_MAX;
        ensure!(is_deleted? && is_decided && is_quick, "the outcome is unknown");
        self.create(topic).await?;
        let query = command(request::GET_MAX_OFFSET, &[("topic", &topic), ("queueId", &0)]);
        let answer = Box::pin(self.operator.ask(TOOL, query)).await?.context("the query is refused")?;
        answer.ext.get_i64("offset")?.context("the answer has no offset")
    }
}
