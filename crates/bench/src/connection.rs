//! One connection of the load generator: a closed loop with a fixed number of requests in flight, or an open one with a
//! [`Schedule`].
//!
//! In each round, the connection reads the responses that have arrived and sends one new request for each, all in a single write.
//! The clock is read only once per round.

use std::cell::Cell;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use raftmq_world::Stream;

use super::frames::{OPAQUE_END, OPAQUE_MIN, SendTemplate, remark, timestamp_digits};
use super::schedule::Schedule;
use super::tally::Tally;
use super::target::Target;
use super::wire::{ConnectionBuffers, STALL_TIMEOUT};

/// Initial size of the read buffer: several hundred responses of about 300 bytes.
const READ_BUFFER_BYTES: usize = 256 * 1024;
/// Pause after a round with errors, so that a server that refuses requests does not get a million of them per
/// second.
const PAUSE_AFTER_ERRORS: Duration = Duration::from_millis(5);

/// Start and end of the measurement.
#[derive(Clone, Copy, Debug)]
pub(super) struct MeasurementWindow {
    /// Send times are stored as nanoseconds since this moment.
    pub(super) epoch: Instant,
    pub(super) measure_from: Instant,
    pub(super) until: Instant,
}

/// The opaque (request id) and the send time of one request in flight.
#[derive(Clone, Copy)]
struct RequestSlot {
    opaque: u32,
    sent_ns: u64,
}

/// The send loop of one connection. It has a fixed number of slots, each for one request in flight. A request's opaque (its
/// request id) identifies its slot.
pub(super) struct SendLoop<'a> {
    templates: &'a [SendTemplate],
    next_template: usize,
    window: MeasurementWindow,
    slots: Vec<RequestSlot>,
    /// The last part of the next message's unique key: the connection's number in the top 16 bits, then a sequence number.
    counter: u64,
    /// Number of requests that may still be sent, shared by all connections of a thread.
    budget: &'a Cell<u64>,
    /// The slots that have no request in flight, because `budget` is used up or no send is due.
    idle: Vec<usize>,
    schedule: Option<Schedule>,
    wire: ConnectionBuffers,
    errors_in_round: bool,
}

impl<'a> SendLoop<'a> {
    /// `index` is the connection's number. It becomes part of the messages' unique keys and selects the first queue to send to.
    pub(super) fn new(
        templates: &'a [SendTemplate],
        in_flight: u32,
        index: u32,
        window: MeasurementWindow,
        budget: &'a Cell<u64>,
    ) -> Self {
        let slots =
            (0..in_flight).map(|slot| RequestSlot { opaque: OPAQUE_MIN + slot, sent_ns: 0 }).collect();
        Self {
            templates,
            next_template: index as usize % templates.len(),
            window,
            slots,
            counter: u64::from(index) << 48,
            budget,
            idle: Vec::new(),
            schedule: None,
            wire: ConnectionBuffers::new(READ_BUFFER_BYTES),
            errors_in_round: false,
        }
    }

    /// Makes the loop send by a schedule, as far as it has idle slots.
    pub(super) fn with_schedule(self, schedule: Option<Schedule>) -> Self {
        Self { schedule, ..self }
    }

    /// Connects and runs until the measurement ends, `budget` is used up or the connection breaks. If it breaks, each request in
    /// flight is counted as an error in `tally`. A failed attempt to connect is counted as one error.
    pub(super) async fn run(&mut self, target: &Target, tally: &mut Tally) -> Result<(), String> {
        let mut stream = target.connect().await.inspect_err(|_| tally.errors += 1)?;
        self.wire.sign_with(target.credentials());
        self.start();
        let outcome = self.exchange(&mut stream, tally).await;
        if outcome.is_err() {
            tally.errors += (self.slots.len() - self.idle.len()) as u64;
        }
        outcome.map_err(|e| format!("{}: {e}", target.addr))
    }

    /// Resets the buffers for a new connection and queues the first request of every slot.
    fn start(&mut self) {
        self.wire.clear();
        self.idle = (0..self.slots.len()).rev().collect();
        self.write_requests(Instant::now());
    }

    /// Sends requests and handles their responses until the measurement ends or no request is in flight.
    async fn exchange(&mut self, stream: &mut Stream, tally: &mut Tally) -> Result<(), String> {
        let mut last_progress = tokio::time::Instant::now();
        while self.idle.len() < self.slots.len() || self.schedule.is_some() {
            let exchange = tokio::time::timeout_at(last_progress + STALL_TIMEOUT, self.wire.exchange(stream));
            let exchanged = match &mut self.schedule {
                Some(schedule) => tokio::select! {
                    biased;
                    exchanged = exchange => exchanged,
                    () = schedule.next_tick() => Ok(Ok(())),
                },
                None => exchange.await,
            };
            exchanged.map_err(|_| format!("no response for {} s", STALL_TIMEOUT.as_secs()))??;
            let now = Instant::now();
            if now >= self.window.until {
                break;
            }
            let (acked, idle) = (tally.latency_count(), self.idle.len());
            self.handle_responses(now, tally)?;
            // A tick of the schedule is progress only if no request waits for a response.
            if self.idle.len() > idle || idle == self.slots.len() {
                last_progress = tokio::time::Instant::now();
            }
            tally.count_in_second(
                now.saturating_duration_since(self.window.measure_from),
                tally.latency_count() - acked,
            );
            self.write_requests(now);
            if std::mem::take(&mut self.errors_in_round) {
                tokio::time::sleep(PAUSE_AFTER_ERRORS).await;
            }
        }
        Ok(())
    }

    /// Counts every complete response in the input, and frees its slot.
    fn handle_responses(&mut self, now: Instant, tally: &mut Tally) -> Result<(), String> {
        let now_ns = self.nanos_since_epoch(now);
        let counts = now >= self.window.measure_from;
        while let Some(response) = self.wire.input.next()? {
            let slot = response.opaque.wrapping_sub(OPAQUE_MIN) as usize % self.slots.len();
            let RequestSlot { opaque, sent_ns } = self.slots[slot];
            if opaque != response.opaque {
                return Err(format!(
                    "received a response to request {}, which is not in flight",
                    response.opaque
                ));
            }
            if response.code != 0 {
                self.errors_in_round = true;
                tally.record_refusal(response.code, || remark(response.header));
            } else if counts {
                tally.record_latency(now_ns - sent_ns);
            }
            self.slots[slot].opaque = next_opaque(opaque, self.slots.len() as u32);
            self.idle.push(slot);
        }
        Ok(())
    }

    /// Appends a send request for each idle slot to the output buffer, as far as budget and schedule allow.
    fn write_requests(&mut self, now: Instant) {
        let (timestamp, now_ns) = (timestamp_now(), self.nanos_since_epoch(now));
        while let Some(&slot) = self.idle.last()
            && let Some(rest) = self.budget.get().checked_sub(1)
            && let Some(due_ns) =
                self.schedule.as_mut().map_or(Some(now_ns), |schedule| schedule.take_due(now_ns))
        {
            self.idle.pop();
            self.budget.set(rest);
            self.slots[slot].sent_ns = due_ns;
            self.write_request(slot, &timestamp);
        }
    }

    #[inline]
    fn write_request(&mut self, slot: usize, timestamp: &[u8; 13]) {
        self.templates[self.next_template].write(
            &mut self.wire.output,
            self.slots[slot].opaque,
            timestamp,
            self.counter,
        );
        self.counter = self.counter.wrapping_add(1);
        self.next_template += 1;
        if self.next_template == self.templates.len() {
            self.next_template = 0;
        }
    }

    /// Nanoseconds since `MeasurementWindow::epoch`; 64 bits last for centuries.
    #[inline]
    fn nanos_since_epoch(&self, now: Instant) -> u64 {
        now.saturating_duration_since(self.window.epoch).as_nanos() as u64
    }
}

/// Returns the opaque for the next request in the slot that used `opaque`. Both have the same remainder modulo `slots`, so they
/// identify the same slot.
fn next_opaque(opaque: u32, slots: u32) -> u32 {
    match opaque + slots {
        next if next < OPAQUE_END => next,
        _ => OPAQUE_MIN + (opaque - OPAQUE_MIN) % slots,
    }
}

/// Returns the current Unix time in ms as ASCII digits.
pub(super) fn timestamp_now() -> [u8; 13] {
    timestamp_digits(now_ms())
}

/// Milliseconds since the Unix epoch.
pub(super) fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn opaques_start_over_and_keep_their_slot() {
        for slots in [1, 7, 64] {
            for slot in 0..slots {
                let mut opaque = OPAQUE_END - 1 - slots + slot;
                let mine = (opaque - OPAQUE_MIN) % slots;
                for _ in 0..4 {
                    opaque = next_opaque(opaque, slots);
                    assert!((OPAQUE_MIN..OPAQUE_END).contains(&opaque));
                    assert_eq!((opaque - OPAQUE_MIN) % slots, mine);
                }
            }
        }
    }
}
