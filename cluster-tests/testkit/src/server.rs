//! A server for RocketMQ's protocol whose replies are scripted by a test. It can act as a name server or a broker.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::BytesMut;
use parking_lot::Mutex;
use raftmq_remoting::Command;
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::encode::encode_command;
use raftmq_remoting::frame::{self, FRAME_LEN_MAX};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;

/// The server's reaction to a request.
pub enum Reply {
    Answer(Command),
    /// A reply that takes time, so that replies to later requests can overtake it.
    Later(Pin<Box<dyn Future<Output = Command> + Send>>),
    /// A reply of raw bytes, which are sent without encoding.
    Raw(Vec<u8>),
    Silence,
    Close,
}

type RequestHandler = dyn Fn(Command) -> Reply + Send + Sync;

/// Sends encoded frames to the client of a connection.
type FrameSender = mpsc::UnboundedSender<Vec<u8>>;

/// A server on the loopback interface. It stops when it is dropped.
pub struct FakeServer {
    pub addr: SocketAddr,
    pub requests: Arc<AtomicUsize>,
    outboxes: Arc<Mutex<Vec<FrameSender>>>,
    task: tokio::task::JoinHandle<()>,
}

impl FakeServer {
    /// Starts a server that answers heartbeats by itself and passes all other requests to `handler`.
    pub async fn start(handler: impl Fn(Command) -> Reply + Send + Sync + 'static) -> Self {
        let requests = Arc::new(AtomicUsize::new(0));
        let counter = requests.clone();
        let mut server = Self::start_raw(move |request| {
            if request.code == request::HEART_BEAT {
                return Reply::Answer(Command::response_to(&request, response::SUCCESS));
            }
            counter.fetch_add(1, Ordering::Relaxed);
            handler(request)
        })
        .await;
        server.requests = requests;
        server
    }

    /// Starts a server that passes all requests to `handler`, and does not count them.
    pub async fn start_raw(handler: impl Fn(Command) -> Reply + Send + Sync + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let handler: Arc<RequestHandler> = Arc::new(handler);
        let outboxes = Arc::<Mutex<Vec<FrameSender>>>::default();
        let accepted_outboxes = outboxes.clone();
        let task = tokio::spawn(async move {
            let mut connections = tokio::task::JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                let (outbox, outgoing) = mpsc::unbounded_channel();
                accepted_outboxes.lock().push(outbox.clone());
                connections.spawn(serve_connection(stream, handler.clone(), outbox, outgoing));
            }
        });
        Self { addr, requests: Arc::default(), outboxes, task }
    }

    /// Returns the number of requests other than heartbeats; always 0 after [`start_raw`](Self::start_raw).
    pub fn request_count(&self) -> usize {
        self.requests.load(Ordering::Relaxed)
    }

    /// Sends a request to every connected client.
    pub fn send_to_clients(&self, request: &Command) {
        let bytes = encode_frame(request);
        self.outboxes.lock().retain(|outbox| outbox.send(bytes.clone()).is_ok());
    }
}

impl Drop for FakeServer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

fn encode_frame(command: &Command) -> Vec<u8> {
    let mut out = BytesMut::new();
    encode_command(command, &mut out).unwrap();
    out.to_vec()
}

async fn serve_connection(
    mut stream: TcpStream,
    handler: Arc<RequestHandler>,
    outbox: FrameSender,
    mut outgoing: mpsc::UnboundedReceiver<Vec<u8>>,
) {
    let mut input = BytesMut::new();
    let (mut reader, mut writer) = stream.split();
    loop {
        tokio::select! {
            Some(bytes) = outgoing.recv() => if writer.write_all(&bytes).await.is_err() {
                return;
            },
            read = reader.read_buf(&mut input) => if !read.is_ok_and(|read| read > 0) {
                return;
            },
        }
        while let Some(frame) = frame::decode(&mut input, FRAME_LEN_MAX).unwrap() {
            match handler(Command::decode(frame).unwrap()) {
                Reply::Answer(command) => outbox.send(encode_frame(&command)).unwrap(),
                Reply::Raw(bytes) => outbox.send(bytes).unwrap(),
                Reply::Later(answer) => {
                    let outbox = outbox.clone();
                    // The client may have disconnected by then.
                    tokio::spawn(async move { drop(outbox.send(encode_frame(&answer.await))) });
                }
                Reply::Silence => {}
                Reply::Close => return,
            }
        }
    }
}
