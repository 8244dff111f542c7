//! Writes the replies of label queries, and groups their series.

use std::collections::{BTreeMap, BTreeSet};

use tsubame_base::protocol::Reply;
use tsubame_storage::keyspace::Labels;
use tsubame_timeseries::{Aggregator, Query, Row, reduce};

use super::label_args::{Kind, LabelQuery, ShownLabels};
use super::reply::{
    write_entries_header, write_entry_header, write_labels, write_sample, write_samples,
};

impl LabelQuery<'_> {
    /// Writes the reply for `rows`, which are ordered by key. It is cut short if the output exceeds
    /// `len_max`, at which the client is disconnected.
    pub(super) fn write_reply(&self, reply: &mut Reply<'_>, mut rows: Vec<Row>, len_max: usize) {
        if self.kind == Kind::QueryIndex {
            reply.set(rows.len());
            return rows.iter().for_each(|row| reply.bulk(&row.key));
        }
        if self.kind == Kind::QueryLabels {
            return self.write_distinct_labels(reply, &rows);
        }
        if self.excludes_empty {
            rows.retain(|row| !row.samples.is_empty());
        }
        if let (Some(query), Some(grouping)) = (&self.query, self.grouping) {
            return self.write_groups(reply, &rows, query, grouping, len_max);
        }
        write_entries_header(reply, rows.len());
        let has_metadata = reply.is_resp3() && self.query.is_some();
        for row in rows {
            if reply.len() > len_max {
                return;
            }
            write_entry_header(reply, &row.key, 2 + usize::from(has_metadata), true);
            self.write_labels(reply, &row.labels);
            let Some(query) = &self.query else {
                write_sample(reply, row.samples.first());
                continue;
            };
            if has_metadata {
                let aggregators = query.aggregation.iter().flat_map(|it| it.aggregators.iter());
                let names: Vec<_> = aggregators.map(|it| it.name().as_bytes()).collect();
                write_metadata(reply, "aggregators", &names);
            }
            write_samples(reply, &row.samples, query.width(), len_max);
        }
    }

    fn write_distinct_labels(&self, reply: &mut Reply<'_>, rows: &[Row]) {
        let mut distinct = BTreeSet::new();
        for (name, value) in rows.iter().flat_map(|row| row.labels.iter()) {
            distinct.extend(match &self.labels {
                ShownLabels::Selected(selected) => (name == selected.at(0)).then_some(value),
                _ => Some(name),
            });
        }
        reply.set(distinct.len());
        distinct.into_iter().for_each(|text| reply.bulk(text));
    }

    fn write_groups(
        &self,
        reply: &mut Reply<'_>,
        rows: &[Row],
        query: &Query,
        (label, reducer): (&[u8], Aggregator),
        len_max: usize,
    ) {
        let mut groups = BTreeMap::<&[u8], Vec<&Row>>::new();
        for row in rows {
            if let Some(value) = row.labels.get(label) {
                groups.entry(value).or_default().push(row);
            }
        }
        write_entries_header(reply, groups.len());
        for (value, rows) in groups {
            if reply.len() > len_max {
                return;
            }
            let (name, reducer_name) = ([label, b"=", value].concat(), reducer.name().as_bytes());
            let sources: Vec<&[u8]> = rows.iter().map(|row| &*row.key).collect();
            if reply.is_resp3() {
                write_entry_header(reply, &name, 4, true);
                self.write_labels(reply, &Labels::new([(label, value)].into_iter()));
                write_metadata(reply, "reducers", &[reducer_name]);
                write_metadata(reply, "sources", &sources);
            } else {
                let sources = sources.join(&b',');
                let labels =
                    [(label, value), (b"__reducer__", reducer_name), (b"__source__", &sources)];
                write_entry_header(reply, &name, 2, true);
                self.write_labels(reply, &Labels::new(labels.into_iter()));
            }
            let samples = rows.iter().flat_map(|row| &row.samples).copied().collect();
            write_samples(reply, &reduce(samples, reducer, query), 1, len_max);
        }
    }

    fn write_labels(&self, reply: &mut Reply<'_>, labels: &Labels) {
        match &self.labels {
            ShownLabels::None => write_entries_header(reply, 0),
            ShownLabels::All => write_labels(reply, labels.iter().map(|it| (it.0, Some(it.1)))),
            ShownLabels::Selected(names) => {
                write_labels(reply, names.iter().map(|name| (name, labels.get(name))));
            }
        }
    }
}

/// Writes a map with one entry, whose value is an array of strings.
fn write_metadata(reply: &mut Reply<'_>, name: &str, items: &[&[u8]]) {
    reply.map(1);
    reply.bulk_str(name);
    reply.array(items.len());
    items.iter().for_each(|item| reply.bulk(item));
}
