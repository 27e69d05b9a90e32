//! A mock server on the loopback interface. It acts as S3 (with Object Lock), as an issuer of
//! credentials and as an HTTP proxy. Tests can script the faults that it injects.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::{SignedDuration, Timestamp};
use md5::{Digest as _, Md5};
use quorate_net::tls::ServerTls;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::Notify;
use url::{Url, form_urlencoded};

const XMLNS: &str = r#"xmlns="http://s3.amazonaws.com/doc/2006-03-01/""#;
const METADATA_TOKEN: &str = "metadata-token";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    List,
    Get,
    Put,
    Delete,
    Create,
    Part,
    Complete,
    Abort,
    AssumeRole,
    MetadataToken,
    Role,
    RoleCredentials,
    PodCredentials,
    Connect,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    /// Responds with this status and error code, without executing the request.
    Error(u16, &'static str),
    /// Responds with 200 and this body, without executing the request.
    Body(&'static str),
    /// Closes the connection without executing the request.
    Close,
    /// Never responds.
    Hang,
    /// Flips a bit of the request body.
    Corrupt,
    /// Executes the request, then closes the connection.
    LoseResponse,
    /// Executes the request, then sends only half of the response body.
    Truncate,
}

#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) operation: Operation,
    /// The request target, exactly as it appears in the HTTP request line.
    pub(super) target: String,
    pub(super) headers: BTreeMap<String, String>,
    /// The query parameters, or the form fields of an STS request.
    pub(super) parameters: BTreeMap<String, String>,
    key: String,
    body: Vec<u8>,
}

struct Response {
    status: u16,
    headers: String,
    body: Vec<u8>,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) objects: BTreeMap<String, Vec<u8>>,
    /// The parts of incomplete uploads, by upload id and part number.
    pub(super) uploads: BTreeMap<String, BTreeMap<u16, Vec<u8>>>,
    /// The pending faults. Each fault is injected once, into the next request for its operation.
    pub(super) faults: VecDeque<(Operation, Fault)>,
    pub(super) requests: Vec<Request>,
    pub(super) ignores_range: bool,
    /// The virtual time that passes for each MiB of a request body.
    pub(super) time_per_mib: Duration,
    /// The TLS configuration with which the mock acts as the HTTPS server inside a CONNECT tunnel.
    pub(super) tls: Option<ServerTls>,
    sessions: u32,
}

#[derive(Clone)]
pub(super) struct Mock {
    pub(super) url: String,
    state: Arc<Mutex<State>>,
    received: Arc<Notify>,
}

impl Mock {
    pub(super) async fn start() -> Self {
        let socket = TcpSocket::new_v4().unwrap();
        // A small buffer makes the client follow the pace of `State::time_per_mib`.
        socket.set_recv_buffer_size(128 << 10).unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let listener = socket.listen(128).unwrap();
        let mock = Self {
            url: format!("http://{}", listener.local_addr().unwrap()),
            state: Arc::default(),
            received: Arc::default(),
        };
        let server = mock.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(server.clone().serve(stream));
            }
        });
        mock
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    pub(super) fn inject(&self, operation: Operation, fault: Fault, times: usize) {
        let faults = std::iter::repeat_n((operation, fault), times);
        self.state().faults.extend(faults);
    }

    pub(super) fn requests(&self, operation: Operation) -> Vec<Request> {
        let mut requests = self.state().requests.clone();
        requests.retain(|request| request.operation == operation);
        requests
    }

    pub(super) async fn wait_for(&self, operation: Operation, count: usize) {
        while self.requests(operation).len() < count {
            self.received.notified().await;
        }
    }

    async fn serve(self, mut stream: TcpStream) -> io::Result<()> {
        let is_tunnel = self.serve_request(&mut stream).await?;
        let tls = self.state().tls.clone();
        if let (true, Some(tls)) = (is_tunnel, tls) {
            let mut stream = tls.accept(stream, None).await?.stream;
            self.serve_request(&mut stream).await?;
            stream.shutdown().await?;
        }
        Ok(())
    }

    /// Serves one request, and returns whether it opened a CONNECT tunnel.
    async fn serve_request<S>(&self, stream: &mut S) -> io::Result<bool>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let time_per_mib = self.state().time_per_mib;
        let mut request = Request::read(stream, time_per_mib).await?;
        let operation = request.operation;
        let fault = {
            let mut state = self.state();
            state.requests.push(request.clone());
            let index = state.faults.iter().position(|(of, _)| *of == operation);
            let fault = index.and_then(|index| state.faults.remove(index));
            fault.map(|(_, fault)| fault)
        };
        self.received.notify_one();
        if let Some(Fault::Corrupt) = fault {
            request.body[0] ^= 1;
        }
        let response = match fault {
            Some(Fault::Error(status, code)) => Response::error(status, code),
            Some(Fault::Body(body)) => Response::ok(body),
            Some(Fault::Close) => return Ok(false),
            Some(Fault::Hang) => std::future::pending().await,
            _ => self.state().execute(request),
        };
        let Response {
            status,
            headers,
            body,
        } = response;
        let sent = match fault {
            Some(Fault::LoseResponse) => return Ok(false),
            Some(Fault::Truncate) => &body[..body.len() / 2],
            _ => &body[..],
        };
        let length = body.len();
        let head = format!("HTTP/1.1 {status} X\r\n{headers}Content-Length: {length}\r\n\r\n");
        stream.write_all(&[head.as_bytes(), sent].concat()).await?;
        Ok(operation == Operation::Connect && status == 200)
    }
}

impl State {
    fn execute(&mut self, request: Request) -> Response {
        let upload = request.parameters.get("uploadId");
        if upload.is_some_and(|id| !self.uploads.contains_key(id)) {
            return Response::error(404, "NoSuchUpload");
        }
        let upload = upload.cloned().unwrap_or_default();
        if matches!(request.operation, Operation::Put | Operation::Part) {
            match request.headers.get("content-md5") {
                None => return Response::error(400, "InvalidRequest"),
                Some(sent) if *sent != md5(&request.body) => {
                    return Response::error(400, "BadDigest");
                }
                Some(_) => {}
            }
        }
        let ttl = request.headers.get("x-aws-ec2-metadata-token-ttl-seconds");
        let token = request.headers.get("x-aws-ec2-metadata-token");
        let has_token = token.is_some_and(|it| it == METADATA_TOKEN);
        match request.operation {
            Operation::List => self.list(&request),
            Operation::Get => self.get(&request),
            Operation::Put => {
                self.objects.insert(request.key, request.body);
                Response::ok("")
            }
            Operation::Delete => match self.objects.remove(&request.key) {
                Some(_) => Response::ok(""),
                None => Response::error(404, "NoSuchKey"),
            },
            Operation::Create => {
                let id = self.requests.len().to_string();
                self.uploads.insert(id.clone(), BTreeMap::new());
                let id = format!("<UploadId>{id}</UploadId>");
                Response::xml("InitiateMultipartUploadResult", &id)
            }
            Operation::Part => {
                let response = Response::ok("").with_etag(&request.body);
                let number = request.parameters["partNumber"].parse().unwrap();
                let parts = self.uploads.entry(upload).or_default();
                parts.insert(number, request.body);
                response
            }
            Operation::Complete => {
                let parts = self.uploads.remove(&upload).unwrap_or_default();
                let content = parts.into_values().flatten().collect();
                self.objects.insert(request.key, content);
                Response::xml("CompleteMultipartUploadResult", "<ETag>x</ETag>")
            }
            Operation::Abort => {
                self.uploads.remove(&upload);
                Response::ok("")
            }
            Operation::MetadataToken if ttl.is_none() => Response::error(400, ""),
            Operation::MetadataToken => Response::ok(METADATA_TOKEN),
            Operation::Role | Operation::RoleCredentials if !has_token => Response::error(401, ""),
            Operation::Role => Response::ok("backup\n"),
            Operation::AssumeRole | Operation::RoleCredentials | Operation::PodCredentials => {
                self.issue_credentials(request.operation)
            }
            Operation::Connect => Response::ok(""),
        }
    }

    /// Handles `ListObjectsV2`. Returns only one object per page, so that the client has to
    /// paginate.
    fn list(&self, request: &Request) -> Response {
        let after = request.parameters.get("continuation-token");
        let mut objects = self.objects.iter().filter(|(key, _)| {
            key.starts_with(&request.parameters["prefix"]) && Some(*key) > after
        });
        let mut page = String::new();
        if let Some((key, content)) = objects.next() {
            let size = content.len();
            page = format!("<Contents><Key>{key}</Key><Size>{size}</Size></Contents>");
            if objects.next().is_some() {
                page += &format!("<NextContinuationToken>{key}</NextContinuationToken>");
            }
        }
        Response::xml("ListBucketResult", &page)
    }

    fn get(&self, request: &Request) -> Response {
        let Some(content) = self.objects.get(&request.key) else {
            return Response::error(404, "NoSuchKey");
        };
        let mut response = Response::ok(content.clone()).with_etag(content);
        if let Some(range) = request.headers.get("range").filter(|_| !self.ignores_range) {
            let start = range.trim_matches(|character: char| !character.is_ascii_digit());
            let (last, size) = (content.len() - 1, content.len());
            response.status = 206;
            response.headers += &format!("Content-Range: bytes {start}-{last}/{size}\r\n");
            response.body.drain(..start.parse::<usize>().unwrap());
        }
        response
    }

    /// Issues temporary credentials. The Nth call returns the access key `keyN`, which expires N
    /// hours from now.
    fn issue_credentials(&mut self, operation: Operation) -> Response {
        self.sessions += 1;
        let number = self.sessions;
        let expiration = Timestamp::now() + SignedDuration::from_hours(number.into());
        if operation != Operation::AssumeRole {
            return Response::ok(format!(
                r#"{{"AccessKeyId": "key{number}", "SecretAccessKey": "secret",
                    "Token": "session+\/={number}", "Expiration": "{expiration}"}}"#
            ));
        }
        let credentials = format!(
            "<AccessKeyId>key{number}</AccessKeyId><SecretAccessKey>secret</SecretAccessKey>\
             <SessionToken>\n  session+/={number}\n</SessionToken>\
             <Expiration>{expiration}</Expiration>"
        );
        Response::xml("AssumeRoleWithWebIdentityResponse", &credentials)
    }
}

impl Request {
    async fn read(
        stream: &mut (impl AsyncRead + Unpin),
        time_per_mib: Duration,
    ) -> io::Result<Self> {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            head.push(stream.read_u8().await?.into());
        }
        let mut tokens = head.split(' ');
        let (method, target) = (tokens.next(), tokens.next().unwrap());
        let headers: BTreeMap<_, _> = (head.lines().filter_map(|line| line.split_once(": ")))
            .map(|(name, value)| (name.to_lowercase(), value.to_owned()))
            .collect();
        let length = headers.get("content-length").map(|text| text.parse());
        let mut body = vec![0; length.unwrap_or(Ok(0)).unwrap()];
        for chunk in body.chunks_mut(1 << 20) {
            stream.read_exact(chunk).await?;
            if !time_per_mib.is_zero() {
                super::advance_clock(time_per_mib).await;
            }
        }

        let base = Url::parse("http://mock/").unwrap();
        let url = base.join(target).unwrap();
        let form = url.query().map_or(&body[..], str::as_bytes);
        let parameters: BTreeMap<_, _> = form_urlencoded::parse(form).into_owned().collect();
        let has = |name| parameters.contains_key(name);
        let path = url.path();
        let role = path.strip_prefix("/latest/meta-data/iam/security-credentials/");
        let operation = match method.unwrap() {
            "PUT" if path == "/latest/api/token" => Operation::MetadataToken,
            "GET" if role == Some("") => Operation::Role,
            "GET" if role == Some("backup") => Operation::RoleCredentials,
            "GET" if path == "/v1/credentials" => Operation::PodCredentials,
            "CONNECT" => Operation::Connect,
            "GET" if has("list-type") => Operation::List,
            "GET" => Operation::Get,
            "PUT" if has("uploadId") => Operation::Part,
            "PUT" => Operation::Put,
            "DELETE" if has("uploadId") => Operation::Abort,
            "DELETE" => Operation::Delete,
            _ if has("uploads") => Operation::Create,
            _ if has("uploadId") => Operation::Complete,
            _ => Operation::AssumeRole,
        };
        let key = path.strip_prefix("/bucket").unwrap_or(path);
        Ok(Self {
            operation,
            target: target.to_owned(),
            key: key.trim_start_matches('/').to_owned(),
            headers,
            parameters,
            body,
        })
    }
}

impl Response {
    fn ok(body: impl Into<Vec<u8>>) -> Self {
        Self {
            status: 200,
            headers: String::new(),
            body: body.into(),
        }
    }

    fn xml(root: &str, content: &str) -> Self {
        Self::ok(format!("<{root} {XMLNS}>{content}</{root}>"))
    }

    fn error(status: u16, code: &str) -> Self {
        let body = format!("<Error><Code>{code}</Code><Message>mock</Message></Error>");
        Self {
            status,
            ..Self::ok(body)
        }
    }

    fn with_etag(mut self, content: &[u8]) -> Self {
        self.headers += &format!("ETag: \"{}\"\r\n", md5(content));
        self
    }
}

fn md5(content: &[u8]) -> String {
    STANDARD.encode(Md5::digest(content))
}
