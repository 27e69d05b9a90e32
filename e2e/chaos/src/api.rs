//! The HTTP API, with which a test injects a fault at an exact point.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use quorate_sim::scenario::chaos::{Kind, Script};
use serde_json::{Value, json};

use crate::injector::Injector;
use crate::outcome::Policy;
use crate::port::Port;
use crate::report::json;

const BODY_BYTES_MAX: usize = 16 * 1024;
/// The number of faults that the API accepts in one run, which bounds memory.
const FAULTS_MAX: usize = 10_000;

type Failure = (StatusCode, String);

#[derive(Debug)]
pub(crate) struct Api {
    pub(crate) injector: Arc<Injector>,
    pub(crate) policy: Policy,
    pub(crate) seed: u64,
    pub(crate) has_auth: bool,
}

impl Api {
    pub(crate) async fn serve(self, mut port: Port) {
        let api = Arc::new(self);
        loop {
            let stream = port.accept().await;
            let api = api.clone();
            let service = service_fn(move |request| api.clone().respond(request));
            tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
        }
    }

    async fn respond(
        self: Arc<Self>,
        request: Request<Incoming>,
    ) -> Result<Response<Full<Bytes>>, Infallible> {
        let (status, body) = match self.handle(request).await {
            Ok(()) => (StatusCode::OK, self.status()),
            Err((status, error)) => (status, json!({ "error": error })),
        };
        let response = Response::builder().status(status);
        let response = response.header(header::CONTENT_TYPE, "application/json");
        let response = response.body(Full::from(format!("{body}\n")));
        Ok(response.expect("the response is valid"))
    }

    async fn handle(&self, request: Request<Incoming>) -> Result<(), Failure> {
        // Any web page can send requests to a loopback port, but browsers add this header.
        if request.headers().contains_key(header::ORIGIN) {
            let error = "requests from web pages are not allowed";
            return Err((StatusCode::FORBIDDEN, error.to_owned()));
        }
        let usage = || "use GET, POST or DELETE on /faults".to_owned();
        if request.uri().path() != "/faults" {
            return Err((StatusCode::NOT_FOUND, usage()));
        }
        match *request.method() {
            Method::GET => {}
            Method::DELETE => self.injector.heal().await,
            Method::POST => self.add(request.into_body()).await?,
            _ => return Err((StatusCode::METHOD_NOT_ALLOWED, usage())),
        }
        Ok(())
    }

    async fn add(&self, body: Incoming) -> Result<(), Failure> {
        let invalid = |error: String| (StatusCode::BAD_REQUEST, error);
        let body = Limited::new(body, BODY_BYTES_MAX).collect().await;
        let body = body.map_err(|error| invalid(error.to_string()))?.to_bytes();
        let script = parse(&body).map_err(invalid)?;
        if !self.has_auth && script.kinds().any(|kind| kind == Kind::TokenExpiry) {
            return Err(invalid("\"token-expiry\" requires --auth".to_owned()));
        }
        for fault in script.faults(self.seed) {
            if self.injector.count_added() > FAULTS_MAX {
                let error = format!("a run accepts at most {FAULTS_MAX} faults");
                return Err((StatusCode::TOO_MANY_REQUESTS, error));
            }
            let added = self.injector.add(fault).await;
            added.map_err(|error| (StatusCode::CONFLICT, error))?;
        }
        Ok(())
    }

    fn status(&self) -> Value {
        let armed = self.injector.armed();
        let armed: Vec<_> = armed.iter().map(|it| it.fault.to_string()).collect();
        let state = &self.injector.state;
        let mut trace = state.trace();
        trace.finish(state.now());
        json!({
            "requests": trace.calls.len(),
            "armed": armed,
            "faults": json::faults(&trace),
            "findings": json::findings(&self.policy.judge(&trace)),
        })
    }
}

/// Parses a JSON object that has the keys of a `[[fault]]` table.
fn parse(body: &[u8]) -> Result<Script, String> {
    let Ok(Value::Object(fields)) = serde_json::from_slice(body) else {
        return Err(r#"expected a JSON object such as {"do": "crash"}"#.to_owned());
    };
    let lines: Vec<_> = fields.iter().map(toml_entry).collect();
    Script::parse_fault(&lines.join("\n")).map_err(|error| error.message)
}

fn toml_entry((key, value): (&String, &Value)) -> String {
    let value = match value {
        Value::Object(fields) => {
            let entries: Vec<_> = fields.iter().map(toml_entry).collect();
            format!("{{ {} }}", entries.join(", "))
        }
        other => other.to_string(),
    };
    format!("{} = {value}", Value::from(key.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_json_object_means_the_same_as_a_fault_table() {
        let body =
            r#"{"do": "delay", "for": ["1s", "1s"], "from": {"after": "put", "prefix": "é\""}}"#;
        let faults = parse(body.as_bytes()).unwrap().faults(0);
        assert_eq!(faults[0].to_string(), "delay at put 1 on é\" for 1s");
        assert!(parse(b"[]").unwrap_err().contains("JSON object"));
        let error = parse(br#"{"do": "crash", "nod": "m1"}"#).unwrap_err();
        assert!(error.contains("unknown key `nod`"), "{error}");
    }
}
