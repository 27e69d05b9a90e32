//! Checks each change to the object store as it happens. A wrong object is thereby attributed to
//! the writer, and not to the restore that later reads it.

use bytes::Bytes;
use quorate_backup::{Catalog, Kind, Marker, Moment, Object, Segment};

use super::site::{Site, wall_clock};
use super::store::{Change, Host};
use crate::engine::check::outcome::{Checked, OrViolation, violation};
use crate::engine::check::restored::expect_equal;
use crate::engine::check::symptoms::Symptom;

/// `skew_ms` is the largest error that any wall clock has had.
pub(super) fn check(sites: &[Site], host: Host, change: &Change, skew_ms: u64) -> Checked {
    let site = &sites[host.site];
    match change {
        Change::Stored(path, content) => {
            let catalog = Catalog::new([(path.clone(), 0)]);
            let timelines = catalog.clusters.iter().flat_map(|it| &it.timelines);
            let mut objects = timelines.flat_map(|it| it.snapshots.iter().chain(&it.segments));
            objects.try_for_each(|object| check_upload(site, object, content, skew_ms))
        }
        // Clones have the same member IDs, and so share the paths of their markers.
        Change::Removed(path, _) if Marker::parse(path).is_some() => Ok(()),
        Change::Removed(path, owner) if sites[owner.site].log != site.log => {
            let evidence = format!(
                "retention on {host} deleted {path}, which {owner} of another cluster wrote"
            );
            violation(Symptom::ForeignBackupDeleted, evidence)
        }
        Change::Removed(..) => Ok(()),
    }
}

fn check_upload(site: &Site, object: &Object, content: &Bytes, skew_ms: u64) -> Checked {
    let (history, path) = (&site.history, &object.path);
    let check_time = |index: u64, time: Moment| {
        let applied = history.applied_at_ms(index).map(wall_clock);
        if applied.is_some_and(|it| it.since(time).as_millis() <= skew_ms.into()) {
            return Ok(());
        }
        let applied = applied.map_or("not yet".to_owned(), |it| format!("only at {it}"));
        Err(format!(
            "{path} dates entry {index} {time}, but it was applied {applied}"
        ))
    };
    let revision = history.revision(object.last());
    let Kind::Segment { first, last } = object.kind else {
        let checked = check_time(object.last(), object.time);
        checked.or_violation("backup.timestamps")?;
        let is_known = object.last() <= history.last_index();
        let expected = if is_known { revision } else { object.revision };
        let name = format!("revision of {path}");
        return expect_equal(&name, &object.revision, &expected).or_violation("backup.content");
    };
    let segment = Segment::read(path, content.clone(), first, last);
    let segment = segment.or_violation("backup.content")?;
    let (name, ttl_min) = (
        format!("minimum lease TTL in {path}"),
        site.setup.lease_config().ttl_min,
    );
    expect_equal(&name, &segment.lease_ttl_min, &ttl_min).or_violation("backup.content")?;
    if object.revision < revision {
        let evidence = format!("{path} ends at revision {revision}, later than its name says");
        return violation("backup.content", evidence);
    }
    for entry in &segment.entries {
        if entry.index <= history.last_index() && !history.contains(entry) {
            let evidence = format!("entry {} in {path} is not the committed one", entry.index);
            return violation("backup.content", evidence);
        }
        let time = segment.time_of(entry.index).unwrap_or(object.time);
        check_time(entry.index, time).or_violation("backup.timestamps")?;
    }
    check_time(last, object.time).or_violation("backup.timestamps")
}
