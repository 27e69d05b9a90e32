//! The `member` commands: `add`, `remove`, `update`, `promote` and `list`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use clap::Subcommand;
use quorate_etcd_cli::go::number::parse_uint;
use quorate_proto::etcdserverpb as pb;

use super::is_serializable;
use crate::failure::Failure;
use crate::globals::{CallTimeout, Context, Session};
use crate::output::Output;

#[derive(Debug, Subcommand)]
pub(crate) enum Member {
    /// Adds a member into the cluster
    Add {
        /// <memberName>
        args: Vec<OsString>,
        /// comma separated peer URLs for the new member.
        #[arg(long, default_value = "")]
        peer_urls: String,
        /// indicates if the new member is raft learner
        #[arg(long)]
        learner: bool,
    },
    /// Removes a member from the cluster
    Remove {
        /// <memberID>
        args: Vec<OsString>,
    },
    /// Updates a member in the cluster
    Update {
        /// <memberID>
        args: Vec<OsString>,
        /// comma separated peer URLs for the updated member.
        #[arg(long, default_value = "")]
        peer_urls: String,
    },
    /// Promotes a non-voting member in the cluster
    Promote {
        /// <memberID>
        args: Vec<OsString>,
    },
    /// Lists all members in the cluster
    List {
        #[arg(hide = true)]
        args: Vec<OsString>,
        /// Linearizable(l) or Serializable(s)
        #[arg(long, default_value = "l")]
        consistency: String,
    },
}

impl Member {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        match self {
            Self::Add {
                args,
                peer_urls,
                learner,
            } => add(context, &args, &peer_urls, learner).await,
            Self::Remove { args } => remove(context, &args).await,
            Self::Update { args, peer_urls } => update(context, &args, &peer_urls).await,
            Self::Promote { args } => promote(context, &args).await,
            // Like etcdctl, ignore extra arguments.
            Self::List { consistency, .. } => list(context, &consistency).await,
        }
    }
}

async fn add(
    context: &Context,
    args: &[OsString],
    peer_urls: &str,
    learner: bool,
) -> Result<(), Failure> {
    let name = match args {
        [] => return Err(Failure::arguments("member name not provided")),
        [name] => name.to_string_lossy(),
        _ => return Err(Failure::arguments("too many arguments")),
    };
    let urls = parse_peer_urls(peer_urls)?;
    // Validate the URLs before sending the request, as etcd's Go client does.
    for url in &urls {
        check_url(url).map_err(Failure::general)?;
    }
    let session = context.open(CallTimeout::FromFlag).await?;
    let response = session.client.member_add(urls, learner).await?;
    session.printer.print(Output::MemberAdded(&name, &response))
}

async fn remove(context: &Context, args: &[OsString]) -> Result<(), Failure> {
    let id = parse_member_id(args)?;
    let session = context.open(CallTimeout::FromFlag).await?;
    let reply = session.client.member_remove(id).await?;
    print_change(&session, id, "removed from", reply.header, reply.members)
}

async fn update(context: &Context, args: &[OsString], peer_urls: &str) -> Result<(), Failure> {
    let id = parse_member_id(args)?;
    let urls = parse_peer_urls(peer_urls)?;
    let session = context.open(CallTimeout::FromFlag).await?;
    let reply = session.client.member_update(id, urls).await?;
    print_change(&session, id, "updated in", reply.header, reply.members)
}

async fn promote(context: &Context, args: &[OsString]) -> Result<(), Failure> {
    let id = parse_member_id(args)?;
    let session = context.open(CallTimeout::FromFlag).await?;
    let reply = session.client.member_promote(id).await?;
    print_change(&session, id, "promoted in", reply.header, reply.members)
}

async fn list(context: &Context, consistency: &str) -> Result<(), Failure> {
    let linearizable = !is_serializable(consistency)?;
    let session = context.open(CallTimeout::FromFlag).await?;
    let response = session.client.member_list(linearizable).await?;
    session.printer.print(Output::Members(&response))
}

fn print_change(
    session: &Session,
    id: u64,
    verb: &str,
    header: Option<pb::ResponseHeader>,
    members: Vec<pb::Member>,
) -> Result<(), Failure> {
    let list = &pb::MemberListResponse { header, members };
    session
        .printer
        .print(Output::MemberChanged { id, verb, list })
}

fn parse_member_id(args: &[OsString]) -> Result<u64, Failure> {
    let [id] = args else {
        return Err(Failure::arguments("member ID is not provided"));
    };
    parse_uint(id.as_bytes(), 16).map_err(|error| {
        let message = format!("bad member ID arg ({error}), expecting ID in Hex");
        Failure::arguments(message)
    })
}

fn parse_peer_urls(text: &str) -> Result<Vec<String>, Failure> {
    if text.is_empty() {
        return Err(Failure::arguments("member peer urls not provided"));
    }
    Ok(text.split(',').map(str::to_owned).collect())
}

fn check_url(url: &str) -> Result<(), String> {
    let schemes = ["http://", "https://", "unix://", "unixs://"];
    let scheme = schemes.iter().find(|scheme| url.starts_with(**scheme));
    let Some(scheme) = scheme else {
        return Err(format!(
            "URL scheme must be http, https, unix, or unixs: {url}"
        ));
    };
    if scheme.starts_with("unix") {
        return Ok(());
    }
    let rest = &url[scheme.len()..];
    let address = rest.split('/').next().unwrap_or_default();
    if address
        .rsplit_once(':')
        .is_none_or(|(host, _)| host.ends_with(':'))
    {
        return Err(format!(
            "URL address does not have the form \"host:port\": {url}"
        ));
    }
    if address != rest {
        return Err(format!("URL must not contain a path: {url}"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::check_url;

    #[test]
    fn invalid_urls_get_etcd_error_messages() {
        for (url, message) in [
            ("foo", "URL scheme must be http, https, unix, or unixs: foo"),
            (
                "http://127.0.0.1",
                "URL address does not have the form \"host:port\": http://127.0.0.1",
            ),
            ("http://a:1/x", "URL must not contain a path: http://a:1/x"),
        ] {
            assert_eq!(check_url(url).unwrap_err(), message);
        }
        for url in ["http://a:1", "https://[::1]:2380", "unix://socket"] {
            assert_eq!(check_url(url), Ok(()));
        }
    }
}
