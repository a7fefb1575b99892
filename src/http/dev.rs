//! `PUT /dev/advertise`, by which a test names the port that its container has got.

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::routing::put;

use super::response::{Answer, bad_request, ok_response};
use crate::config::dev_addresses::DevAddresses;
use crate::config::values::client_address;

pub(super) fn routes(addresses: Arc<DevAddresses>) -> Router {
    Router::new().route("/dev/advertise", put(advertise)).with_state(addresses)
}

async fn advertise(State(addresses): State<Arc<DevAddresses>>, body: String) -> Answer {
    let address =
        client_address(body.trim()).map_err(|expected| bad_request(format!("expected {expected}")))?;
    *addresses.mapped.lock() = Some(address);
    Ok(ok_response())
}
