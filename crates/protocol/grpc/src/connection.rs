//! A connection to a broker, for other brokers, benchmarks and tests. It repeats nothing and follows no
//! routes.

use std::io;

use bytes::Bytes;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use http::header::{CONTENT_TYPE, TE};
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::TokioIo;
use prost::Message;
use raftmq_world::Network;
use tonic::codec::EncodeBody;

use crate::framing::{Encoded, Executor, GRPC_CONTENT_TYPE, Messages, RpcCode, RpcStatus};
use crate::metadata::Metadata;
use crate::request::Method;

/// Clones share the connection, which ends with the last of them and of its calls.
#[derive(Clone, Debug)]
pub struct Connection {
    sender: SendRequest<tonic::body::Body>,
    origin: String,
    /// The headers of the next calls.
    pub metadata: Metadata,
}

impl Connection {
    /// Connects to `host:port`. Calls are signed if the network has credentials.
    pub async fn connect(network: &dyn Network, address: &str, client_id: &str) -> io::Result<Self> {
        let connection = Self::over(network.connect(address).await?, address).await?;
        let mut metadata = Metadata {
            client_id: client_id.to_owned(),
            language: "OTHER".to_owned(),
            client_version: "5.1.0".to_owned(),
            date_time: "19700101T000000Z".to_owned(),
            ..Metadata::default()
        };
        network.credentials().into_iter().for_each(|credentials| metadata.sign(credentials));
        Ok(Self { metadata, ..connection })
    }

    /// Begins HTTP/2 on a stream that is open already. Its calls have no headers yet.
    pub async fn over(stream: raftmq_world::Stream, address: &str) -> io::Result<Self> {
        let origin = format!("{}://{address}", if stream.is_encrypted() { "https" } else { "http" });
        let (sender, connection) =
            Builder::new(Executor).handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
        raftmq_world::spawn(connection);
        Ok(Self { sender, origin, metadata: Metadata::default() })
    }

    /// Starts a call with a stream of encoded requests, and returns its encoded responses.
    pub async fn open(
        &self,
        method: Method,
        requests: impl Stream<Item = Bytes> + Send + 'static,
    ) -> Result<Messages, RpcStatus> {
        self.open_path(&method.path(), requests).await
    }

    /// Like [`Self::open`], for a method of any service.
    pub async fn open_path(
        &self,
        path: &str,
        requests: impl Stream<Item = Bytes> + Send + 'static,
    ) -> Result<Messages, RpcStatus> {
        let failed =
            |error: &dyn std::error::Error| RpcStatus::unavailable(format!("{error}: {:?}", error.source()));
        let body = tonic::body::Body::new(EncodeBody::new_client(Encoded, requests.map(Ok), None, None));
        let request = http::Request::post(format!("{}{path}", self.origin));
        let request = request.header(CONTENT_TYPE, GRPC_CONTENT_TYPE).header(TE, "trailers");
        let mut request = request.body(body).map_err(|error| failed(&error))?;
        request.headers_mut().extend(self.metadata.to_headers());
        let response = self.sender.clone().send_request(request).await.map_err(|error| failed(&error))?;
        match RpcStatus::from_header_map(response.headers()) {
            Some(status) if status.code() != RpcCode::Ok => Err(status),
            _ => {
                let status = response.status();
                Ok(Messages::new_response(Encoded, response.into_body(), status, None, Some(usize::MAX)))
            }
        }
    }

    /// Makes a call with one request, and returns all its responses.
    pub async fn call_for_all<R: Message + Default>(
        &self,
        method: Method,
        request: &impl Message,
    ) -> Result<Vec<R>, RpcStatus> {
        let responses = self.open(method, stream::iter([Bytes::from(request.encode_to_vec())])).await?;
        let decode =
            |response: Bytes| R::decode(response).map_err(|error| RpcStatus::internal(error.to_string()));
        responses.map(|response| decode(response?)).try_collect().await
    }

    /// Makes a call with one request and one response.
    pub async fn call<R: Message + Default>(
        &self,
        method: Method,
        request: &impl Message,
    ) -> Result<R, RpcStatus> {
        self.call_for_all(method, request)
            .await?
            .pop()
            .ok_or_else(|| RpcStatus::internal("the call has no response"))
    }
}
