//! A closed loop of transactions: each half message is committed as soon as the broker has stored it.

use std::time::{Duration, Instant};

use anyhow::bail;
use clap::Args;
use futures_util::future::{join, join_all};
use raftmq_message::id::OffsetMessageId;
use raftmq_remoting::codes::response;
use raftmq_world::{Stream, World};

use super::args::{CONNECTIONS_MAX, RunDuration};
use super::connection::{MeasurementWindow, timestamp_now};
use super::frames::{
    GROUP_NAME_PREFIX, MessageKind, OPAQUE_DIGITS, OPAQUE_MIN, PLACEHOLDER, Response, SendTemplate,
    frame_with_placeholders, number_field, put_decimal, remark, text_field,
};
use super::send;
use super::tally::{SendReport, Tally};
use super::target::{Target, TargetArgs};
use super::thread::{current_thread_runtime, thread_cpu_ns};
use super::wire::{ConnectionBuffers, STALL_TIMEOUT};

/// Initial size of the read buffer: several hundred responses.
const READ_BUFFER_BYTES: usize = 64 * 1024;
/// Offsets are padded to the number of digits of the largest possible offset.
const OFFSET_DIGITS: usize = 19;

/// Arguments of `bench transactions`.
#[derive(Args, Clone, Debug)]
pub(super) struct TransactionArgs {
    #[command(flatten)]
    pub(super) target: TargetArgs,
    /// Number of connections
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=CONNECTIONS_MAX as i64))]
    connections: u32,
    /// The number of transactions that each connection keeps open at the same time
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    in_flight: u32,
    /// Bytes of each body
    #[arg(long, default_value_t = 128)]
    body_size: usize,
    #[command(flatten)]
    times: RunDuration,
    /// Begin this many transactions and end none of them
    #[arg(long)]
    abandon: Option<u64>,
    /// Print the report as one line of JSON
    #[arg(long)]
    pub(super) json: bool,
}

/// Runs the benchmark. The report counts transactions, and its latencies run from sending the half message until the commit is
/// acknowledged.
pub(super) fn measure(args: &TransactionArgs, world: &World) -> anyhow::Result<SendReport> {
    current_thread_runtime()?.block_on(async {
        let target = Target::find(&args.target, world).await?;
        let templates = send::templates_of_kind(&target, args.body_size, MessageKind::Transactional)?;
        let epoch = Instant::now();
        let warmup = Duration::from_secs_f64(if args.abandon.is_some() { 0.0 } else { args.times.warmup });
        let measure_from = epoch + warmup;
        let window = MeasurementWindow {
            epoch,
            measure_from,
            until: measure_from + Duration::from_secs_f64(args.times.seconds),
        };
        let share = |index| {
            let all = args.abandon?;
            let connections = u64::from(args.connections);
            Some(all / connections + u64::from(u64::from(index) < all % connections))
        };
        let loops = (0..args.connections).map(|index| {
            let mut connection = Connection::new(&templates, args.in_flight, index, window, share(index));
            let target = &target;
            async move {
                let mut tally = Tally::new();
                if let Err(error) = connection.run(target, &mut tally).await {
                    tally.errors += 1;
                    tally.record_error(&format!("{}: {error}", target.addr));
                }
                tally
            }
        });
        let cpu = async {
            tokio::time::sleep_until(measure_from.into()).await;
            thread_cpu_ns()
        };
        let (before, tallies) = join(cpu, join_all(loops)).await;
        let mut total = Tally::new();
        tallies.into_iter().for_each(|tally| total.merge(tally));
        total.cpu_ns = thread_cpu_ns().saturating_sub(before);
        let measured =
            if args.abandon.is_some() { epoch.elapsed().as_secs_f64() } else { args.times.seconds };
        let report = total.report(measured.max(f64::MIN_POSITIVE));
        if report.acked == 0 {
            bail!("no transaction was ended: {}", report.first_error.unwrap_or_default());
        }
        Ok(report)
    })
}

/// A transaction in flight.
#[derive(Clone, Copy)]
struct TransactionSlot {
    began: Instant,
    /// True once the half message has been acknowledged and the commit has been sent.
    is_ending: bool,
}

/// The transaction loop of one connection. A request's opaque is `OPAQUE_MIN` plus the index of its slot in `slots`.
struct Connection<'a> {
    templates: &'a [SendTemplate],
    next_template: usize,
    window: MeasurementWindow,
    slots: Vec<TransactionSlot>,
    counter: u64,
    /// Number of transactions that are still to be started and left open; `None` without `--abandon`.
    abandons: Option<u64>,
    in_flight: usize,
    wire: ConnectionBuffers,
}

impl<'a> Connection<'a> {
    fn new(
        templates: &'a [SendTemplate],
        in_flight: u32,
        index: u32,
        window: MeasurementWindow,
        abandons: Option<u64>,
    ) -> Self {
        let slot = TransactionSlot { began: window.epoch, is_ending: false };
        Self {
            templates,
            next_template: index as usize % templates.len(),
            window,
            slots: vec![slot; in_flight as usize],
            counter: u64::from(index) << 48,
            abandons,
            in_flight: 0,
            wire: ConnectionBuffers::new(READ_BUFFER_BYTES),
        }
    }

    /// Connects, begins a transaction in each slot and handles responses until no request is in flight.
    async fn run(&mut self, target: &Target, tally: &mut Tally) -> Result<(), String> {
        let mut stream: Stream = target.connect().await?;
        self.wire.sign_with(target.credentials());
        for slot in 0..self.slots.len() {
            self.send_half_message(slot, Instant::now());
        }
        while self.in_flight > 0 {
            let exchanged = tokio::time::timeout(STALL_TIMEOUT, self.wire.exchange(&mut stream)).await;
            exchanged.map_err(|_| format!("no response for {} s", STALL_TIMEOUT.as_secs()))??;
            self.handle_responses(Instant::now(), tally)?;
        }
        Ok(())
    }

    fn handle_responses(&mut self, now: Instant, tally: &mut Tally) -> Result<(), String> {
        // After the measurement has ended, transactions in flight are still committed, but no new ones begin.
        let is_over = self.abandons.is_none() && now >= self.window.until;
        let mut ends = Vec::new();
        let mut begins = Vec::new();
        while let Some(response) = self.wire.input.next()? {
            let slot = response.opaque.wrapping_sub(OPAQUE_MIN) as usize;
            let Some(TransactionSlot { began, is_ending }) = self.slots.get(slot).copied() else {
                return Err(format!(
                    "received a response to request {}, which is not in flight",
                    response.opaque
                ));
            };
            self.in_flight -= 1;
            if response.code != response::SUCCESS {
                tally.record_refusal(response.code, || remark(response.header));
            } else if !is_ending && self.abandons.is_none() {
                ends.push((slot, message_position(&response)?));
                continue;
            } else if self.abandons.is_some() || now >= self.window.measure_from && !is_over {
                tally.record_latency((now - began).as_nanos() as u64);
            }
            if !is_over {
                begins.push(slot);
            }
        }
        ends.into_iter().try_for_each(|(slot, position)| self.send_commit(slot, position))?;
        begins.into_iter().for_each(|slot| self.send_half_message(slot, now));
        Ok(())
    }

    fn send_half_message(&mut self, slot: usize, now: Instant) {
        if let Some(left) = &mut self.abandons {
            let Some(rest) = left.checked_sub(1) else { return };
            *left = rest;
        }
        self.slots[slot] = TransactionSlot { began: now, is_ending: false };
        let template = &self.templates[self.next_template];
        template.write(&mut self.wire.output, OPAQUE_MIN + slot as u32, &timestamp_now(), self.counter);
        self.counter = self.counter.wrapping_add(1);
        self.next_template = (self.next_template + 1) % self.templates.len();
        self.in_flight += 1;
    }

    fn send_commit(
        &mut self,
        slot: usize,
        (queue_offset, physical_offset): (u64, u64),
    ) -> Result<(), String> {
        let text = format!(
            "{{\"code\":37,\"extFields\":{{\"producerGroup\":\"{GROUP_NAME_PREFIX}\",\"tranStateTableOffset\":\"{PLACEHOLDER}\",\
             \"commitLogOffset\":\"{PLACEHOLDER}\",\"commitOrRollback\":\"8\",\"fromTransactionCheck\":\"false\",\"msgId\":\"\"}},\
             \"flag\":0,\"language\":\"OTHER\",\"opaque\":{PLACEHOLDER},\"serializeTypeCurrentRPC\":\"JSON\",\"version\":407}}"
        );
        let widths = [OFFSET_DIGITS, OFFSET_DIGITS, OPAQUE_DIGITS];
        let (mut frame, at) = frame_with_placeholders(&text, widths, &[])?;
        let values = [queue_offset, physical_offset, u64::from(OPAQUE_MIN) + slot as u64];
        for ((at, width), value) in at.into_iter().zip(widths).zip(values) {
            put_decimal(&mut frame[at..at + width], value);
        }
        self.wire.output.extend_from_slice(&frame);
        self.slots[slot].is_ending = true;
        self.in_flight += 1;
        Ok(())
    }
}

/// Returns the queue offset and the physical offset of the stored half message.
fn message_position(response: &Response<'_>) -> Result<(u64, u64), String> {
    let none = || {
        format!(
            "a send response does not contain the message's position: {}",
            String::from_utf8_lossy(response.header)
        )
    };
    let queue_offset = number_field(response.header, "queueOffset").ok_or_else(none)?;
    let id = text_field(response.header, "msgId").ok_or_else(none)?;
    let id = OffsetMessageId::parse(id).map_err(|error| error.to_string())?;
    Ok((queue_offset.unsigned_abs(), id.physical_offset))
}
