//! The mock maintenance service and metrics endpoint. The reported resident memory grows by 3.5 MiB
//! after the first put, for the tests of `check datascale`.

use std::io;

use quorate_net::grpc::etcdserverpb::maintenance_server::Maintenance;
use quorate_proto::etcdserverpb as pb;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::{MockServer, Reply, header};

/// Per-client metrics for two clients. One client's user agent contains an escape sequence that
/// would clear the terminal if `top` printed it unescaped.
const CLIENT_METRICS: &str = "\
quorate_client_processor_ratio{address=\"\",agent=\"\",user=\"root\"} 0.01
quorate_client_processor_ratio{address=\"10.0.0.7\",agent=\"\u{1b}[2J\\\"\",user=\"\"} 0.25
quorate_client_requests_per_second{address=\"10.0.0.7\",agent=\"\u{1b}[2J\\\"\",user=\"\"} 5000.04
quorate_client_sent_bytes_per_second{address=\"\",agent=\"\",user=\"root\"} 1.5e+06
";

/// Accepts connections and yields those that speak gRPC. A connection that sends an HTTP/1 GET, for
/// any path, receives the metrics and is not yielded.
pub(super) fn grpc_connections(
    listener: TcpListener,
    mock: MockServer,
) -> ReceiverStream<io::Result<TcpStream>> {
    let (sender, receiver) = tokio::sync::mpsc::channel(1);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (sender, mock) = (sender.clone(), mock.clone());
            tokio::spawn(async move {
                let mut first = [0];
                // An HTTP/1 request starts with `GET`, whereas the HTTP/2 preface starts with
                // `PRI`.
                match stream.peek(&mut first).await {
                    Ok(_) if first == *b"G" => serve_metrics(stream, &mock).await,
                    _ => sender.send(Ok(stream)).await.map_err(io::Error::other),
                }
            });
        }
    });
    ReceiverStream::new(receiver)
}

async fn serve_metrics(stream: TcpStream, mock: &MockServer) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    let mut line = String::new();
    while stream.read_line(&mut line).await? > 2 {
        line.clear();
    }
    let resident = if mock.has_received("PutRequest") {
        "1.4155776e+07"
    } else {
        "1.048576e+07"
    };
    let body = format!(
        "# TYPE process_resident_memory_bytes gauge\nprocess_resident_memory_bytes {resident}\n{CLIENT_METRICS}"
    );
    let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n", body.len());
    stream.write_all((head + &body).as_bytes()).await
}

/// Implements the `Maintenance` service for the mock server. The first pair of braces lists the
/// RPCs that no test needs. For each of them, the macro generates a method that returns
/// `Unimplemented`. The items after the braces are copied into the `impl` block unchanged.
macro_rules! service {
    ({ $($name:ident($request:ident) -> $response:ident;)* } $($others:tt)*) => {
        #[tonic::async_trait]
        impl Maintenance for MockServer {
        $(
            async fn $name(
                &self,
                _: Request<pb::$request>,
            ) -> Reply<pb::$response> {
                Err(Status::unimplemented("not canned"))
            }
        )*
        $($others)*
        }
    };
}

service! {
    {
        alarm(AlarmRequest) -> AlarmResponse;
        hash(HashRequest) -> HashResponse;
        hash_kv(HashKvRequest) -> HashKvResponse;
        move_leader(MoveLeaderRequest) -> MoveLeaderResponse;
        downgrade(DowngradeRequest) -> DowngradeResponse;
    }

    type SnapshotStream = ReceiverStream<Result<pb::SnapshotResponse, Status>>;

    async fn snapshot(
        &self,
        _: Request<pb::SnapshotRequest>,
    ) -> Reply<Self::SnapshotStream> {
        Err(Status::unimplemented("not canned"))
    }

    async fn status(
        &self,
        _: Request<pb::StatusRequest>,
    ) -> Reply<pb::StatusResponse> {
        Ok(Response::new(pb::StatusResponse {
            header: header(6),
            version: "3.7.5".to_owned(),
            db_size: 20480,
            leader: 12428976124636271536,
            raft_index: 9,
            raft_term: 2,
            raft_applied_index: 9,
            db_size_in_use: 16384,
            storage_version: "3.7.0".to_owned(),
            db_size_quota: 2 << 30,
            downgrade_info: Some(pb::DowngradeInfo::default()),
            ..pb::StatusResponse::default()
        }))
    }

    async fn defragment(
        &self,
        request: Request<pb::DefragmentRequest>,
    ) -> Reply<pb::DefragmentResponse> {
        self.record(&request);
        Ok(Response::new(pb::DefragmentResponse { header: header(0) }))
    }
}
