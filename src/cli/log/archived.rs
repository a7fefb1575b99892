//! `raftmq log archived`: prints a topic's messages from the objects of an archive, without their group.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use anyhow::{anyhow, bail, ensure};
use clap::Args;
use raftmq_api::ProblemKind;
use raftmq_api::text::{counted, one_line, quoted};
use raftmq_api::time::Position;
use raftmq_broker::archive::{ObjectId, Salvage, objects_among};
use raftmq_broker::queue::retry_queues::RESEND_QUEUE_ID;
use raftmq_client::MessageExt;

use crate::cli::operations::terminal::{note, read_position};
use crate::cli::receive::print::MessagePrinter;
use crate::storage::archive_bucket;
use crate::storage::location::Location;
use crate::storage::place::Place;

#[derive(Args, Clone, Debug)]
pub(super) struct ArchivedArgs {
    /// The location of the archive, as in the nodes' --archive: a directory, s3://BUCKET/PREFIX, or the https:// address of a bucket with
    /// a prefix
    #[arg(value_name = "URL")]
    archive: String,
    /// The topic to read. You can also name a topic that was deleted
    #[arg(long)]
    topic: String,
    /// The id of the broker group, which selects the archive folder to read. After a restore or a recovery, the archive can
    /// have several folders for one broker group
    #[arg(long, value_name = "ID")]
    group_id: Option<String>,
    /// Only messages that were stored since this time, such as 2026-03-01T14:30. You can also give an age, such as 15m for
    /// 15 minutes ago
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Only messages stored up to this time
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
    /// Print each message as a line of JSON, which `raftmq send --format json` can read
    #[arg(long)]
    json: bool,
}

fn time_ms(flag: &str, text: Option<&str>, now_ms: i64) -> anyhow::Result<Option<i64>> {
    match text.map(|text| read_position(flag, text, now_ms)).transpose()? {
        Some(Position::Time(ms)) => Ok(Some(ms)),
        None => Ok(None),
        Some(_) => bail!(
            ProblemKind::Invalid
                .with(format!("--{flag} needs a time such as 2026-03-01T14:30, or an age such as 15m"))
        ),
    }
}

/// Finds the offsets that no object has, as nothing else reveals a lost object.
#[derive(Default)]
struct Gaps {
    /// By queue, the offset and the store time of its last message.
    last: BTreeMap<i32, (i64, i64)>,
    messages: u64,
}

impl Gaps {
    fn check(&mut self, message: &MessageExt, times: &RangeInclusive<i64>) {
        let MessageExt { queue_id, queue_offset, store_timestamp_ms, .. } = *message;
        let Some((last, last_ms)) = self.last.insert(queue_id, (queue_offset, store_timestamp_ms)) else {
            return;
        };
        let missing = last.saturating_add(1)..queue_offset;
        if !missing.is_empty() && last_ms <= *times.end() && store_timestamp_ms >= *times.start() {
            note(&format!(
                "queue {queue_id} is missing the offsets {} to {}",
                missing.start,
                missing.end - 1
            ));
            self.messages = self.messages.saturating_add(missing.end.abs_diff(missing.start));
        }
    }
}

/// Unreadable and missing parts are reported and skipped, and the command fails at its end.
pub(super) async fn print(args: &ArchivedArgs, broker: Option<&str>, now_ms: i64) -> anyhow::Result<()> {
    let since_ms = time_ms("since", args.since.as_deref(), now_ms)?;
    let until_ms = time_ms("until", args.until.as_deref(), now_ms)?;
    let times = since_ms.unwrap_or(i64::MIN)..=until_ms.unwrap_or(i64::MAX);
    ensure!(!times.is_empty(), "--since has to be before --until");
    let place = Place::parse(&args.archive).map_err(|expected| {
        anyhow!(
            "{} is not a valid location for an archive: the location must be {expected}",
            quoted(&Place::without_login(&args.archive))
        )
    })?;
    let bucket = archive_bucket::open(&place)?;
    let root = Location::open(&args.archive, false)?;
    let broker = choose_folder(&root, broker, "--broker").await?;
    let groups = root.folder(&broker);
    let group = choose_folder(&groups, args.group_id.as_deref(), "--group-id").await?;
    let folder = groups.folder(&group);
    let files = folder.files().await?;
    let printer = MessagePrinter::new(None, args.json, None);
    let mut has_printed = false;
    let mut skipped = 0;
    let mut gaps = Gaps::default();
    let mut last_read: Option<ObjectId> = None;
    // A topic that was deleted during an upload can have messages in two objects of that segment.
    let mut rescued = BTreeSet::new();
    for (id, name) in objects_among(files.keys().map(String::as_str)) {
        match last_read.filter(|last| last.start == id.start) {
            Some(last) if last.class.is_for_rescues() == id.class.is_for_rescues() => continue,
            Some(_) => {}
            None => rescued.clear(),
        }
        let mut skip = |reason: String| {
            note(&format!("{} is unreadable: {reason}", folder.name_of(name)));
            skipped += 1;
        };
        let key = format!("{broker}/{group}/{name}");
        let opened = Salvage::open(&*bucket, &key, files[name], &args.topic).await;
        let Ok(Some(mut object)) = opened.map_err(&mut skip) else { continue };
        last_read = Some(id);
        while let Some(block) = object.next_block().await {
            for record in block.map_err(&mut skip).unwrap_or_default() {
                let decoded = MessageExt::decode_records(&record, &broker)?.pop();
                // A dead letter that was resent into a lite topic or a light queue was meant for one consumer group.
                let decoded = decoded.filter(|message| message.queue_id != RESEND_QUEUE_ID.cast_signed());
                let decoded = decoded.filter(|message| match id.class.is_for_rescues() {
                    true => rescued.insert(message.physical_offset),
                    false => !rescued.contains(&message.physical_offset),
                });
                let decoded = decoded.inspect(|message| gaps.check(message, &times));
                if let Some(message) = decoded.filter(|own| times.contains(&own.store_timestamp_ms)) {
                    printer.print(&message)?;
                    has_printed = true;
                }
            }
        }
    }
    ensure!(skipped == 0, "messages may be missing, because {} could not be read", counted(skipped, "part"));
    let missing = counted(gaps.messages, "message");
    ensure!(
        gaps.messages == 0,
        "the archive lacks {missing}: look for deleted objects in the version history of the object store"
    );
    ensure!(has_printed, "{} has no such messages: check the URL, --topic and the times", folder.name());
    Ok(())
}

/// Returns the folder that `flag` has named, or the only one.
async fn choose_folder(parent: &Location, named: Option<&str>, flag: &str) -> anyhow::Result<String> {
    let folders = parent.folders().await?;
    match (named, folders.as_slice()) {
        (_, []) => bail!(
            "cannot find an archive, because {} contains no archived files: give the same location that \
             the nodes use for --archive",
            parent.name()
        ),
        (None, [only]) => Ok(only.clone()),
        (Some(name), _) if folders.iter().any(|own| own == name) => Ok(name.to_owned()),
        _ => bail!(
            "cannot tell which folder of {} to read. Use {flag} to choose one of these folders: {}",
            parent.name(),
            one_line(folders.join(", "))
        ),
    }
}
