//! Serves the operations of `raftmq-api` over HTTP: as JSON below `/api/v1`, and as pages below `/ui`. A page has the path of its
//! query, so every view has a URL. Pages are rendered here and work without JavaScript; `assets/live.js` refreshes their live parts.
//!
//! | module | content |
//! |---|---|
//! | `http` | reads requests, and refuses those of other sites; the headers of all responses |
//! | `json_api` | the JSON API |
//! | `ui`, `actions`, `labels`, `login` | the routes of pages; confirmation and execution of actions; logins |
//! | `visit`, `layout` | the state of one page view, and the frame around it |
//! | `pages` | the content of each page |
//! | `tables`, `message_table`, `body`, `findings` | tables; lists of messages; a body; what needs attention |
//! | `widgets`, `forms`, `pickers`, `plot`, `diagram` | figures and links; forms; times and durations in forms; SVG |
//! | `language` | chooses the language; the catalogs are in `raftmq-api` |

mod actions;
mod body;
mod diagram;
mod findings;
mod forms;
mod http;
mod json_api;
mod labels;
mod language;
mod layout;
mod login;
mod message_table;
mod pages;
mod pickers;
mod plot;
mod tables;
mod ui;
mod visit;
mod widgets;

use std::sync::Arc;

use axum::Router;
use axum::middleware::{from_fn, map_response};

pub use http::Host;
pub use ui::redirect_browsers;

/// Returns the routes below `/api/v1` and `/ui`.
pub fn routes(host: Arc<dyn Host>) -> Router {
    json_api::routes()
        .merge(ui::routes().layer(from_fn(language::serve_in_language)))
        .layer(map_response(http::add_headers))
        .with_state(host)
}
