//! The `history` command, which lists the changes that a running cluster has not compacted. A
//! cluster records no users and times; `quorateutl history` reads those from a backup.

use clap::Args;
use quorate_etcd_cli::changes::{Change, ChangeList, Origin};
use quorate_etcd_cli::keys::KeyFilter;
use quorate_net::client::Client;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::watch_create_request::FilterType;
use quorate_proto::mvccpb::Event;
use quorate_proto::mvccpb::event::EventType;

use super::changes::{Changes, ChangesError};
use super::selection::{Selection, range_of};
use crate::failure::{Failure, describe_cause, print_stderr};
use crate::globals::{CallTimeout, Context, parse_int_flag};
use crate::output::{self, Format};
use crate::range::read_header;

/// Revision 1 is the empty store.
const FIRST_CHANGE: i64 = 2;

const LACKS_PROGRESS: &str = "a gRPC proxy, or an etcd before 3.4.31 or 3.5.13, cannot tell when it \
    has sent all changes; use a newer member's endpoint, or run `quoratectl snapshot save FILE` and \
    `quorateutl history FILE KEY`";

/// Flags of `history`.
#[derive(Debug, Args)]
pub(crate) struct History {
    #[command(flatten)]
    selection: Selection,
    /// Start at this revision (default: the oldest that is not compacted)
    #[arg(long, value_name = "REV", value_parser = parse_int_flag)]
    since_revision: Option<i64>,
    /// List only deletions
    #[arg(long)]
    deletes_only: bool,
    /// Print the written and deleted values; implies --all
    #[arg(long)]
    values: bool,
    /// List every change, instead of summarizing bulk changes
    #[arg(long)]
    all: bool,
}

impl History {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let filter = self.selection.filter("history")?;
        let session = context.open(CallTimeout::FromFlag).await?;
        let is_json = match session.printer.format {
            Format::Simple | Format::Table => false,
            Format::Json => true,
            Format::Fields | Format::Protobuf => {
                return Err(Failure::feature(
                    "history prints only simple or json output",
                ));
            }
        };
        let header = read_header(&session.client, &filter.key).await;
        let header = header.map_err(|error| Failure::general(describe_cause(&error)))?;
        let mut list = ChangeList::new(is_json, filter.is_prefix && !self.values && !self.all);
        let searched = self.search(&session.client, &filter, header.revision, &mut list);
        let searched = searched.await;
        output::write(list.finish())?;
        let (first, last) = (searched?, header.revision);
        if first > last {
            print_stderr("There are no revisions to search.");
        } else {
            let advice = list.advice();
            print_stderr(format_args!(
                "Searched revisions {first} to {last}. {advice}"
            ));
        }
        if self.since_revision.is_none() && first > FIRST_CHANGE {
            print_stderr("Earlier revisions are compacted; `quorateutl history` reads backups.");
        }
        Ok(())
    }

    /// Prints the changes up to revision `last`, and returns the first revision that was searched.
    async fn search(
        &self,
        client: &Client,
        filter: &KeyFilter,
        last: i64,
        list: &mut ChangeList,
    ) -> Result<i64, Failure> {
        let mut first = self.since_revision.unwrap_or(0).max(FIRST_CHANGE);
        let mut may_start_later = self.since_revision.is_none();
        loop {
            let error = match Changes::watch(client, self.request(filter, first)).await {
                Err(error) => error,
                Ok(mut changes) => loop {
                    let events = changes.next_until(last).await;
                    if changes.lacks_progress() {
                        return Err(Failure::general(LACKS_PROGRESS));
                    }
                    match events {
                        Ok(Some(events)) => self.print(events, filter, last, list)?,
                        Ok(None) => return Ok(first),
                        Err(error) => break error,
                    }
                    may_start_later = false;
                },
            };
            match error {
                ChangesError::Compacted(revision) if may_start_later => first = revision,
                ChangesError::Compacted(revision) => {
                    return Err(Failure::general(format!(
                        "{error}; use --since-revision {revision}, or read a backup with \
                         `quorateutl history`"
                    )));
                }
                error => return Err(Failure::general(error)),
            }
        }
    }

    fn print(
        &self,
        events: Vec<Event>,
        filter: &KeyFilter,
        last: i64,
        list: &mut ChangeList,
    ) -> Result<(), Failure> {
        let changes = events.into_iter().map(|event| self.to_change(event));
        let selected = changes.filter(|it| it.revision <= last && filter.contains(&it.key));
        let lines = selected.map(|change| list.add(&Origin::default(), change));
        output::write(lines.collect::<String>())
    }

    fn request(&self, filter: &KeyFilter, start_revision: i64) -> pb::WatchCreateRequest {
        let range = range_of(filter);
        let filters = self.deletes_only.then_some(FilterType::Noput.into());
        pb::WatchCreateRequest {
            key: range.key,
            range_end: range.range_end,
            start_revision,
            filters: Vec::from_iter(filters),
            prev_kv: self.values,
            ..pb::WatchCreateRequest::default()
        }
    }

    fn to_change(&self, event: Event) -> Change {
        let is_delete = event.r#type() == EventType::Delete;
        let kv = event.kv.unwrap_or_default();
        let value = match is_delete {
            true => event.prev_kv.map(|previous| previous.value),
            false => Some(kv.value),
        };
        Change {
            revision: kv.mod_revision,
            key: kv.key.to_vec(),
            is_delete,
            value: value.filter(|_| self.values).map(Vec::from),
        }
    }
}
