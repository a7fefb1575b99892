//! A simulated process: a tokio runtime whose clock the simulation advances.

use std::cell::Cell;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use raftmq_world::{Random, World};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::disk::{Machine, ProcessEnd};
use crate::network::{HostId, SimulatedNetwork};
use crate::threads::HostThreads;
use crate::time::HostClock;

/// The memory size that every simulated machine reports.
const MEMORY_BYTES: u64 = 4 << 30;
/// The limit on open files. It is low so that files are often closed and opened again.
const OPEN_FILES_MAX: usize = 16;

thread_local! {
    static RUNNING_HOST: Cell<(HostId, Duration)> = const { Cell::new((0, Duration::ZERO)) };
}

/// Returns the host whose process runs at the moment, and the simulated time, for log lines.
pub fn running_host() -> (HostId, Duration) {
    RUNNING_HOST.get()
}

pub struct Process {
    host: HostId,
    /// The process's tokio runtime, or `None` while the process is being ended.
    runtime: Option<Runtime>,
    main: JoinHandle<()>,
    clock: Arc<HostClock>,
    /// The runtime's time up to which the process has run. The timers of tokio reach only whole milliseconds.
    reached: Cell<Option<Instant>>,
    machine: Arc<Machine>,
    fabric: SimulatedNetwork,
}

impl Process {
    /// Starts a process on a machine, with `main` as its main function.
    pub fn start<F>(
        host: HostId,
        machine: &Arc<Machine>,
        fabric: &SimulatedNetwork,
        now: Duration,
        random: Random,
        main: impl FnOnce(World) -> F,
    ) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build();
        let runtime = runtime.expect("a runtime");
        let clock = Arc::new(HostClock::new(machine.clock.clone(), now));
        let leaving = fabric.clone();
        machine.on_power_loss(move || leaving.end_host_process(host, true));
        let world = World {
            clock: clock.clone(),
            disk: Arc::new(machine.disk()),
            network: Arc::new(fabric.connect_host(host, clock.clone())),
            random,
            threads: Arc::new(HostThreads::new(machine.clone())),
            process_id: host as u32 + 1,
            memory_bytes: MEMORY_BYTES,
            processors: 1,
            open_files_max: OPEN_FILES_MAX,
        };
        let main = {
            let _inside = runtime.enter();
            clock.record_process_start();
            runtime.spawn(main(world))
        };
        Self {
            host,
            runtime: Some(runtime),
            main,
            clock,
            reached: Cell::default(),
            machine: machine.clone(),
            fabric: fabric.clone(),
        }
    }

    /// Runs the process until the simulated time `now`. If its own clock is already later because it was blocked, it does
    /// nothing.
    pub fn run_until(&self, now: Duration) {
        let end = self.clock.runtime_time(now);
        let Some(runtime) = self.runtime.as_ref().filter(|_| self.reached.get() < Some(end)) else { return };
        RUNNING_HOST.set((self.host, now));
        runtime.block_on(async { tokio::time::sleep_until(end).await });
        self.reached.set(Some(self.clock.round_up_to_timer(end)));
    }

    /// Resumes the process after a hang. To the process, the whole time of the hang seems to pass at once.
    pub fn resume(&self, now: Duration) {
        RUNNING_HOST.set((self.host, now));
        if let Some(runtime) = &self.runtime {
            runtime.block_on(async {
                let passed = self.clock.runtime_time(now).saturating_duration_since(Instant::now());
                tokio::time::advance(passed).await;
            });
        }
    }

    /// Returns true if the main function has returned or panicked.
    pub fn has_ended(&self) -> bool {
        self.main.is_finished()
    }

    /// Ends the process, possibly in the middle of an operation.
    pub fn end(mut self, process_end: ProcessEnd) {
        // The process is cut off from its disk and network first, so that the destructors that run afterwards have no effect on
        // them.
        self.machine.end_process(process_end);
        self.fabric.end_host_process(self.host, process_end == ProcessEnd::PowerLost);
        drop(self.runtime.take());
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;
    use crate::network::host_ip;
    use parking_lot::Mutex;
    use raftmq_world::{KeepAlive, Next, Threads};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    const TICK: Duration = Duration::from_millis(1);

    /// Runs two processes that communicate, one of them with a background thread, and returns their events with the times.
    fn run_two_processes(seed: u64) -> Vec<String> {
        let random = Random::seeded(seed);
        let fabric = SimulatedNetwork::new(random.clone());
        let log = Arc::new(Mutex::new(Vec::new()));
        let note = |log: &Arc<Mutex<Vec<String>>>, world: &World, what: &str| {
            log.lock().push(format!("{:?} {what}", world.clock.monotonic()));
        };
        let machines = [Machine::new(random.clone()), Machine::new(random.clone())];
        let server = {
            let log = log.clone();
            Process::start(0, &machines[0], &fabric, Duration::ZERO, random.clone(), |world| async move {
                let listener = world.network.listen(format!("{}:7", host_ip(0)).parse().unwrap()).unwrap();
                loop {
                    let (mut stream, _) = listener.accept().await.unwrap();
                    let mut bytes = [0; 5];
                    while stream.read_exact(&mut bytes).await.is_ok() {
                        note(&log, &world, "server read");
                        stream.write_all(&bytes).await.unwrap();
                    }
                    note(&log, &world, "server: end");
                }
            })
        };
        let client = {
            let log = log.clone();
            Process::start(1, &machines[1], &fabric, Duration::ZERO, random.clone(), |world| async move {
                let steps = Arc::new(AtomicU64::new(0));
                let counted = steps.clone();
                let step = move || match counted.fetch_add(1, Ordering::Relaxed) {
                    0..5 => Next::Again,
                    5 => Next::Wait,
                    _ => Next::End,
                };
                let worker = world.threads.start("steps", Box::new(step)).unwrap();
                let address = format!("{}:7", host_ip(0));
                for round in 0..3 {
                    let mut stream = world.network.connect(&address).await.unwrap();
                    stream.write_all(b"hello").await.unwrap();
                    let mut bytes = [0; 5];
                    stream.read_exact(&mut bytes).await.unwrap();
                    assert_eq!(&bytes, b"hello");
                    note(&log, &world, &format!("client: answer {round}"));
                    tokio::time::sleep(Duration::from_millis(3)).await;
                }
                let threads: Arc<dyn Threads> = world.threads.clone();
                assert_eq!(threads.run(|| 3).await, Some(3));
                worker.wake();
                worker.join();
                assert_eq!(steps.load(Ordering::Relaxed), 7);
                assert!(
                    world.network.connect(&format!("{}:8", host_ip(0))).await.is_err(),
                    "nothing listens on this port"
                );
                note(&log, &world, "client: end");
            })
        };
        let mut now = Duration::ZERO;
        while !client.has_ended() {
            now += TICK;
            assert!(now < Duration::from_secs(5), "{:?}", log.lock());
            fabric.advance(now);
            server.run_until(now);
            client.run_until(now);
        }
        client.end(ProcessEnd::Killed);
        server.end(ProcessEnd::PowerLost);
        log.lock().clone()
    }

    #[test]
    fn processes_communicate_and_same_seed_gives_same_history() {
        let once = run_two_processes(1);
        assert_eq!(once.iter().filter(|line| line.contains("client: answer")).count(), 3);
        assert_eq!(run_two_processes(1), once);
        assert_ne!(run_two_processes(2), once);
    }

    /// Returns the time at which a client notices that its connection is dead, after the server's machine has lost its power. If
    /// `returns` is true, the server restarts shortly afterwards.
    fn time_until_noticed(returns: bool) -> Duration {
        const POWER_LOSS_AT: Duration = Duration::from_millis(100);
        const RESTART_AT: Duration = Duration::from_millis(500);
        let random = Random::seeded(5);
        let fabric = SimulatedNetwork::new(random.clone());
        let machines = [Machine::new(random.clone()), Machine::new(random.clone())];
        let serve = |now| {
            Process::start(0, &machines[0], &fabric, now, random.clone(), |world| async move {
                let listener = world.network.listen(format!("{}:7", host_ip(0)).parse().unwrap()).unwrap();
                let mut streams = Vec::new();
                loop {
                    streams.push(listener.accept().await.unwrap());
                }
            })
        };
        let mut server = Some(serve(Duration::ZERO));
        let client =
            Process::start(1, &machines[1], &fabric, Duration::ZERO, random.clone(), |world| async move {
                let mut stream = world.network.connect(&format!("{}:7", host_ip(0))).await.unwrap();
                let second = Duration::from_secs(1);
                stream.keep_alive(KeepAlive { after: second, interval: second, probes: 3 }).unwrap();
                stream.read_u8().await.unwrap_err();
            });
        let mut now = Duration::ZERO;
        while !client.has_ended() {
            now += TICK;
            assert!(now < Duration::from_secs(10), "never noticed");
            if now == POWER_LOSS_AT {
                server.take().unwrap().end(ProcessEnd::PowerLost);
            } else if now == RESTART_AT && returns {
                server = Some(serve(now));
            }
            fabric.advance(now);
            server.iter().for_each(|server| server.run_until(now));
            client.run_until(now);
        }
        client.end(ProcessEnd::Killed);
        server.into_iter().for_each(|server| server.end(ProcessEnd::Killed));
        now
    }

    #[test]
    fn keep_alive_detects_vanished_machine() {
        let (returned, stays_away) = (time_until_noticed(true), time_until_noticed(false));
        assert!(
            returned < Duration::from_millis(1100),
            "the restarted server resets the unknown connection: {returned:?}"
        );
        assert!(stays_away > Duration::from_secs(4) && stays_away < Duration::from_secs(6), "{stays_away:?}");
    }

    #[test]
    fn sync_on_network_thread_blocks_process() {
        let random = Random::seeded(3);
        let fabric = SimulatedNetwork::new(random.clone());
        let machine = Machine::new(random.clone());
        let slow = Duration::from_millis(80);
        machine.set_sync_latency(crate::disk::SyncLatency { min: slow, max: slow });
        let process = Process::start(0, &machine, &fabric, Duration::ZERO, random, |world| async move {
            world.disk.create("/f".as_ref(), 512).unwrap().sync().unwrap();
            assert_eq!(world.clock.monotonic(), Duration::from_millis(160));
            tokio::time::sleep(Duration::from_millis(10)).await;
        });
        let mut now = Duration::ZERO;
        while !process.has_ended() {
            now += TICK;
            process.run_until(now);
        }
        assert!((Duration::from_millis(170)..Duration::from_millis(175)).contains(&now), "{now:?}");
    }
}
