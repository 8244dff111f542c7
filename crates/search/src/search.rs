//! Returns one page of the matches of a query, ordered by score or by a field.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::HashMap;
use std::slice::from_ref;

use serde::{Deserialize, Serialize};

use crate::error::{invalid, shown};
use crate::excerpt::Excerpter;
use crate::load::{Loader, load_all, lookup_steps};
use crate::plan::is_deep_page;
use crate::query::{Batch, Distance};
use crate::segment::{Bitmap, Doc, Segment, first_docs};
use crate::value::compare_numbers;
use crate::view::Address;
use crate::{
    Context, CorpusNeed, Definition, Error, FieldKind, Highlight, Language, Name, Plan, Projection,
    Query, Scorer, Selection, Source, Summary, Value, View, wire,
};

/// How often a small page is ranked again, to replace documents that no longer match.
const REFILLS_MAX: usize = 2;

/// A request for a page of documents.
#[derive(Debug)]
pub struct Search<'a> {
    pub query: Query,
    pub scorer: Scorer,
    /// Whether [`Hit::score`] is needed although the order does not depend on it.
    pub needs_scores: bool,
    pub needs_payloads: bool,
    pub needs_explanations: bool,
    /// The default order is by descending score. Ties are in the order of the writes.
    pub sort_by: Option<SortBy<'a>>,
    pub offset: usize,
    pub limit: usize,
    /// The properties to return, each with its name in the result. `None` returns the whole
    /// document.
    pub properties: Option<Vec<(&'a [u8], &'a [u8])>>,
    pub projection: Projection,
    pub highlight: Option<Highlight<'a>>,
    pub summary: Option<Summary<'a>>,
}

/// An order by a field of the schema or by a distance. Documents without a value come last.
#[derive(Debug, Clone, Copy)]
pub struct SortBy<'a> {
    pub property: &'a [u8],
    pub is_descending: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Page {
    /// The number of all matches.
    pub total: u64,
    pub hits: Vec<Hit>,
    best_score: f64,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Hit {
    pub key: Name,
    pub score: f64,
    /// A text, or a list of a text and of the explanations of its parts. Null unless requested.
    pub explanation: Value,
    pub sort_key: Value,
    pub payload: Value,
    pub properties: Vec<(Name, Value)>,
    /// Orders the nearest neighbors of several shards.
    distance: f64,
}

/// Where the sort key of a document comes from.
#[derive(Clone, Copy)]
enum Order<'a> {
    Score,
    Distance(&'a Distance),
    Number(usize),
    SortKey(usize),
    /// The field is not `SORTABLE`, so every match is read.
    Loaded(&'a [u8]),
}

#[derive(Debug)]
enum SortKey<'a> {
    Number(f64),
    Text(Cow<'a, [u8]>),
    Missing,
}

#[derive(Debug)]
struct Ranked<'a> {
    key: SortKey<'a>,
    score: f64,
    address: Address,
}

impl Plan for Search<'_> {
    type Output = Page;

    fn field_count(&self, definition: &Definition) -> usize {
        let sorted = self.sort_by.and_then(|it| definition.field(it.property));
        self.query.field_count().max(sorted.map_or(0, |(index, _)| index + 1))
    }

    fn scored_query(&self) -> Option<&Query> {
        self.scorer().filter(|_| self.limit > 0).map(|_| &self.query)
    }

    fn corpus_need(&self) -> CorpusNeed {
        match self.scored_query() {
            None => CorpusNeed::None,
            Some(query) if !self.needs_scores && query.ranks_by_length(self.scorer) => {
                CorpusNeed::Any
            }
            Some(_) => CorpusNeed::Measured,
        }
    }

    /// Also fails for an unknown sort property.
    fn run(&mut self, view: View, cx: &mut Context<'_>) -> Result<Page, Error> {
        self.page(view, cx).map(|page| self.normalize(page))
    }

    /// Any of the first hits or of the nearest neighbors of a shard can be on the page.
    fn run_part(&mut self, view: View, cx: &mut Context<'_>) -> Result<Vec<u8>, Error> {
        let (is_deferred, nearest) =
            (self.is_deferred(), self.query.nearest().filter(|_| self.limit > 0).map(|it| it.0));
        (self.offset, self.limit) = (0, nearest.unwrap_or(self.offset.saturating_add(self.limit)));
        if !is_deferred {
            return self.page(view, cx).map(|page| wire::encode(&page));
        }
        let (page, ranked) = self.rank(&view, cx)?;
        let ranks = Vec::from_iter(
            ranked.iter().map(|it| (view.key(it.address), it.score, it.key.to_value())),
        );
        let part = wire::encode(&(page, ranks));
        cx.retain(part.len()).map(|()| part)
    }

    fn read_part(&mut self, view: View, cx: &mut Context<'_>) -> Result<Vec<u8>, Error> {
        (self.offset, self.limit, self.scorer) = (0, view.len() as usize, Scorer::DocScore);
        self.page(view, cx).map(|page| wire::encode(&page.hits))
    }

    fn combine(&mut self, parts: &[&[u8]], cx: &mut Context<'_>) -> Result<Page, Error> {
        let mut page = Page::default();
        for part in parts {
            let (Page { total, hits, best_score }, ranks): (_, Vec<_>) = match self.is_deferred() {
                true => wire::decode(part)?,
                false => (wire::decode(part)?, Vec::new()),
            };
            (page.total, page.best_score) =
                (page.total.saturating_add(total), page.best_score.max(best_score));
            cx.charge(20 * (hits.len() + ranks.len()))?;
            page.hits.extend(hits);
            page.hits.extend(ranks.into_iter().map(|(key, score, sort_key)| Hit {
                key,
                score,
                sort_key,
                ..Hit::default()
            }));
        }
        if let Some((count, _)) = self.query.nearest() {
            page.hits.sort_by(|a, b| compare_numbers(a.distance, b.distance));
            page.hits.truncate(count);
            page.total = page.total.min(count as u64);
            page.best_score = page.hits.iter().map(|hit| hit.score).fold(0.0, f64::max);
        }
        page.hits.sort_by(|a, b| match (self.sort_by, &a.sort_key, &b.sort_key) {
            (None, ..) => compare_numbers(b.score, a.score),
            (_, a, b) if a.is_null() || b.is_null() => a.is_null().cmp(&b.is_null()),
            (Some(order), a, b) => reverse_if(order.is_descending, a.compare(b)),
        });
        page.hits = page.hits.into_iter().skip(self.offset).take(self.limit).collect();
        if self.is_deferred() && !page.hits.is_empty() {
            let mut found = HashMap::new();
            for part in cx.host.look_up(page.hits.iter().map(|hit| hit.key.clone()).collect())? {
                found.extend(
                    wire::decode::<Vec<Hit>>(&part)?.into_iter().map(|it| (it.key.clone(), it)),
                );
            }
            let complete = |hit: &Hit| Some(Hit { score: hit.score, ..found.remove(&hit.key)? });
            page.hits = page.hits.iter().filter_map(complete).collect();
        }
        Ok(self.normalize(page))
    }
}

impl Search<'_> {
    /// Returns `true` if the shards first return only keys and ranks.
    fn is_deferred(&self) -> bool {
        is_deep_page(self.offset, self.limit)
            && self.query.nearest().is_none()
            && !self.needs_explanations
    }

    /// Returns sorted matches that include the best ones of a segment, if it has them in that order.
    fn best_candidates(
        &self,
        order: Order<'_>,
        segment: &Segment,
        matches: &Bitmap,
    ) -> Option<Vec<Doc>> {
        let (count, match_count) = (self.offset.saturating_add(self.limit), matches.len() as usize);
        // The walk is expected to take count * len / match_count steps.
        if count.saturating_mul(2 * segment.len() as usize) > match_count * match_count {
            return None;
        }
        let first = |all: &mut dyn Iterator<Item = Doc>| {
            let found = first_docs(all.take(match_count).filter(|it| matches.contains(*it)), count);
            (found.len() == count).then_some(found)
        };
        let mut docs = match order {
            Order::Score if self.query.ranks_by_length(self.scorer) => {
                // If the scores are all equal, the earliest documents win.
                [first(&mut segment.by_length.iter().copied())?, first(&mut matches.iter())?]
                    .concat()
            }
            Order::Number(field) if self.scorer() != Some(Scorer::Bm25StdNorm) => {
                let mut all = segment.column(field)?.by_number();
                if self.sort_by?.is_descending { first(&mut all.rev())? } else { first(&mut all)? }
            }
            _ => return None,
        };
        docs.sort_unstable();
        docs.dedup();
        Some(docs)
    }

    fn scorer(&self) -> Option<Scorer> {
        (self.needs_scores || self.sort_by.is_none()).then_some(self.scorer)
    }

    fn normalize(&self, mut page: Page) -> Page {
        page.hits.iter_mut().for_each(|hit| hit.score /= self.scorer.divisor(page.best_score));
        page
    }

    fn page(&self, mut view: View, cx: &mut Context<'_>) -> Result<Page, Error> {
        let mut refills = 0..if self.limit <= Context::FETCH_KEYS_MAX { REFILLS_MAX } else { 0 };
        loop {
            let mut outdated = Vec::new();
            let (page, ranked) = self.rank(&view, cx)?;
            let mut hits = self.read_hits(&view, &ranked, &mut outdated, cx)?;
            if outdated.is_empty() || refills.next().is_none() {
                outdated.sort_unstable();
                if self.needs_explanations {
                    let addresses = ranked
                        .iter()
                        .map(|it| it.address)
                        .filter(|it| outdated.binary_search(it).is_err());
                    let all = self.query.explain_scores(&view, self.scorer, addresses, cx)?;
                    hits.iter_mut().zip(all).for_each(|(hit, it)| hit.explanation = it);
                }
                return Ok(Page { hits, total: page.total - outdated.len() as u64, ..page });
            }
            // The next documents take the places of those that no longer match.
            cx.release(hits.iter().map(Hit::bytes).sum());
            outdated.into_iter().for_each(|address| view.remove(address));
        }
    }

    /// Returns the page without its hits, and their documents.
    fn rank<'v>(
        &self,
        view: &'v View,
        cx: &mut Context<'_>,
    ) -> Result<(Page, Vec<Ranked<'v>>), Error> {
        let order = self.order(view.definition())?;
        if self.limit == 0 {
            return Ok((
                Page { total: self.query.count(view, cx)?, ..Page::default() },
                Vec::new(),
            ));
        }
        let is_descending = self.sort_by.is_none_or(|it| it.is_descending);
        let reverses_ties = self.sort_by.is_some_and(|it| it.is_descending);
        let mut best = TopK::new(self.offset.saturating_add(self.limit), |a: &Ranked<'v>, b| {
            let ties = || reverse_if(reverses_ties, a.address.cmp(&b.address));
            a.key.compare(&b.key, is_descending).then_with(ties)
        });
        let (mut outdated, mut best_score) = (0, 0.0f64);
        let choose = &mut |segment: &_, matches: &_| self.best_candidates(order, segment, matches);
        let total = self.query.visit(view, self.scorer(), cx, choose, &mut |batch, cx| {
            best_score = batch.scores.iter().copied().fold(best_score, f64::max);
            if matches!(order, Order::Score) {
                for (doc, score) in batch.docs.into_iter().zip(batch.scores) {
                    // Of equal scores, the earlier document wins.
                    if !best.threshold().is_some_and(|last| score <= last.score) {
                        let address = Address { part: batch.part, doc };
                        best.push(Ranked { key: SortKey::Number(score), score, address });
                    }
                }
                return Ok(());
            }
            outdated += batch.docs.len() as u64;
            self.visit_ranked(view, order, &batch, cx, |ranked| {
                outdated -= 1;
                best.push(ranked);
            })
        })?;
        let ranked = best.finish().into_iter().skip(self.offset).collect();
        Ok((Page { total: total - outdated, hits: Vec::new(), best_score }, ranked))
    }

    fn order(&self, definition: &Definition) -> Result<Order<'_>, Error> {
        let Some(SortBy { property, .. }) = self.sort_by else { return Ok(Order::Score) };
        if let Some(distance) = self.query.distance(property) {
            return Ok(Order::Distance(distance));
        }
        match definition.field(property) {
            Some((index, field)) if field.kind == FieldKind::Numeric => Ok(Order::Number(index)),
            Some((index, field)) if field.is_sortable => Ok(Order::SortKey(index)),
            Some(_) => Ok(Order::Loaded(property)),
            None => Err(invalid!("Property `{}` not loaded nor in schema", shown(property))),
        }
    }

    fn visit_ranked<'v>(
        &self,
        view: &'v View,
        order: Order<'_>,
        Batch { part, docs, scores }: &Batch,
        cx: &mut Context<'_>,
        mut visit: impl FnMut(Ranked<'v>),
    ) -> Result<(), Error> {
        let address = |index: usize| Address { part: *part, doc: docs[index] };
        let score = |index: usize| scores.get(index).copied().unwrap_or(0.0);
        let mut add = |index, key: Option<SortKey<'v>>| {
            let key = key.unwrap_or(SortKey::Missing);
            visit(Ranked { key, score: score(index), address: address(index) });
        };
        let (segment, all) = (&view.parts[*part as usize].segment, 0..docs.len());
        match order {
            Order::Score => unreachable!("the caller has the scores"),
            Order::Number(field) => all.for_each(|index| {
                let number = segment.column(field).and_then(|it| it.first_number(docs[index]));
                add(index, number.map(SortKey::Number));
            }),
            Order::SortKey(field) => all.for_each(|index| {
                let text = segment.column(field).and_then(|it| it.sort_key(docs[index]));
                add(index, text.map(|text| SortKey::Text(text.into())));
            }),
            Order::Distance(distance) => {
                for index in all {
                    cx.charge(distance.steps())?;
                    add(index, distance.of(view, address(index)).map(SortKey::Number));
                }
            }
            Order::Loaded(property) => {
                let loader = Loader::new(view.definition(), property, Projection::default());
                let selection = Selection::only([loader.identifier].into_iter());
                for first in all.step_by(Context::FETCH_KEYS_MAX) {
                    let indexes = first..docs.len().min(first + Context::FETCH_KEYS_MAX);
                    let addresses: Vec<Address> = indexes.clone().map(address).collect();
                    let sources = view.fetch(
                        from_ref(&self.query),
                        &addresses,
                        &selection,
                        &mut |_, _| (),
                        cx,
                    )?;
                    for (index, source) in indexes.zip(sources) {
                        let Some(value) = source.map(|it| loader.load(b"", &it)) else { continue };
                        let text = value.as_ref().and_then(Value::to_text);
                        let text = text.map(Cow::into_owned);
                        let kept = self.offset.saturating_add(self.limit).min(docs.len());
                        cx.check_room(text.as_ref().map_or(0, Vec::len).saturating_mul(kept))?;
                        add(index, text.map(|text| SortKey::Text(text.into())));
                    }
                }
            }
        }
        Ok(())
    }

    /// Reads the documents of a page. Adds those that no longer match to `outdated`.
    fn read_hits(
        &self,
        view: &View,
        page: &[Ranked<'_>],
        outdated: &mut Vec<Address>,
        cx: &mut Context<'_>,
    ) -> Result<Vec<Hit>, Error> {
        let reader = HitReader::new(self, view);
        let mut hits = Vec::with_capacity(page.len());
        for chunk in page.chunks(Context::FETCH_KEYS_MAX) {
            let addresses: Vec<Address> = chunk.iter().map(|ranked| ranked.address).collect();
            let fetch = |selection| {
                view.fetch(from_ref(&self.query), &addresses, selection, &mut |_, _| (), cx)
            };
            let sources = reader.selection.as_ref().map(fetch).transpose()?;
            for (index, ranked) in chunk.iter().enumerate() {
                let source = sources.as_ref().map(|sources| sources[index].as_ref());
                if source.is_some_and(|source| source.is_none()) {
                    outdated.push(ranked.address);
                } else {
                    hits.push(reader.read(ranked, source.flatten(), cx)?);
                }
            }
        }
        Ok(hits)
    }
}

/// Builds the hits of a search.
struct HitReader<'a> {
    search: &'a Search<'a>,
    view: &'a View,
    /// The distances to return, with their names in the result.
    distances: Vec<(&'a [u8], &'a Distance)>,
    loaders: Vec<(&'a [u8], Loader<'a>)>,
    payload: Option<Loader<'a>>,
    excerpter: Option<Excerpter<'a>>,
    /// Set if excerpts need the language of each document.
    language: Option<Loader<'a>>,
    /// `None` if the index has everything that is returned.
    selection: Option<Selection>,
}

impl<'a> HitReader<'a> {
    fn new(search: &'a Search<'a>, view: &'a View) -> Self {
        let (definition, query) = (view.definition(), &search.query);
        let (mut distances, mut loaders) = (Vec::new(), Vec::new());
        let mut add =
            |property: &'a [u8], name: &'a [u8], projection| match query.distance(property) {
                Some(distance) => distances.push((name, distance)),
                None => loaders.push((name, Loader::new(definition, property, projection))),
            };
        match &search.properties {
            Some(all) => all.iter().for_each(|it| add(it.0, it.1, search.projection)),
            None => {
                let named = query.distances.iter().filter_map(|it| it.name.as_deref());
                let sorted = search.sort_by.map(|it| it.property);
                let sorted = sorted.filter(|it| query.distance(it).is_none());
                named.chain(sorted).for_each(|it| add(it, it, search.projection));
            }
        }
        // Redis returns the field that it has read for sorting first.
        let sorted = search.sort_by.and_then(|it| definition.field(it.property));
        if let Some((_, field)) = sorted.filter(|it| !it.1.is_sortable) {
            loaders.sort_by_key(|it| *it.0 != *field.name);
        }
        let payload = definition.payload_field.as_ref().filter(|_| search.needs_payloads);
        let payload = payload.map(|identifier| Loader::raw(definition, identifier));
        let excerpter = Excerpter::new((definition, query), search.highlight, search.summary);
        let language = definition.language_field.as_ref().filter(|_| excerpter.is_some());
        let language = language.map(|identifier| Loader::raw(definition, identifier));
        let needed = loaders.iter().map(|it| &it.1).chain(&payload).chain(&language);
        let selection = match search.properties {
            None => Some(Selection::All),
            Some(_) if loaders.is_empty() && payload.is_none() => None,
            Some(_) => Some(Selection::only(needed.map(|loader| loader.identifier))),
        };
        Self { search, view, distances, loaders, payload, excerpter, language, selection }
    }

    fn read(
        &self,
        ranked: &Ranked<'_>,
        source: Option<&Source>,
        cx: &mut Context<'_>,
    ) -> Result<Hit, Error> {
        let (key, mut properties) = (self.view.key(ranked.address), Vec::<(Name, Value)>::new());
        for (name, distance) in &self.distances {
            let value = distance.of(self.view, ranked.address).map(Value::Number);
            properties.extend(value.map(|value| (Name::from(*name), value)));
        }
        let mut bytes = 0;
        cx.charge(lookup_steps(self.loaders.len()))?;
        for (name, loader) in &self.loaders {
            let Some(value) = source.and_then(|source| loader.load(key, source)) else { continue };
            bytes += value.bytes();
            cx.check_room(bytes)?;
            cx.charge(value.bytes() / 16)?;
            properties.push((Name::from(*name), value));
        }
        if let Some(source) = source.filter(|_| self.search.properties.is_none()) {
            let mut all = load_all(self.view.definition(), source, self.search.projection);
            all.retain(|field| properties.iter().all(|earlier| earlier.0 != field.0));
            properties.append(&mut all);
        }
        if let Some((excerpter, source)) = self.excerpter.as_ref().zip(source) {
            let language = self
                .language
                .as_ref()
                .and_then(|it| Language::parse(&it.load(key, source)?.to_text()?));
            let language = language.unwrap_or(self.view.definition().language);
            for (name, value) in &mut properties {
                let Value::Text(text) = value else { continue };
                let returned = self.search.properties.iter().flatten().find(|it| *it.1 == **name);
                let property = returned.map_or(&**name, |it| it.0);
                if let Some(excerpt) = excerpter.apply((property, text), language, cx)? {
                    bytes += excerpt.len();
                    cx.check_room(bytes)?;
                    *text = excerpt.into();
                }
            }
        }
        let nearest = self.search.query.nearest();
        let distance = nearest.and_then(|it| it.1.of(self.view, ranked.address)).unwrap_or(0.0);
        let sort_key = self.search.sort_by.map_or(Value::Null, |_| ranked.key.to_value());
        let payload =
            self.payload.as_ref().zip(source).and_then(|(it, source)| it.load(key, source));
        let (key, payload) = (key.into(), payload.unwrap_or_default());
        let (score, explanation) = (ranked.score, Value::Null);
        let hit = Hit { key, score, explanation, sort_key, payload, properties, distance };
        cx.charge(10 + 5 * hit.properties.len())?;
        cx.retain(hit.bytes()).map(|()| hit)
    }
}

impl Hit {
    fn bytes(&self) -> usize {
        let properties =
            self.properties.iter().map(|(name, value)| 32 + name.len() + value.bytes());
        let values = self.sort_key.bytes() + self.payload.bytes();
        size_of::<Self>() + self.key.len() + values + properties.sum::<usize>()
    }
}

impl SortKey<'_> {
    fn to_value(&self) -> Value {
        match self {
            Self::Number(number) => Value::Number(*number),
            Self::Text(text) => Value::text(text),
            Self::Missing => Value::Null,
        }
    }

    #[inline]
    fn compare(&self, other: &Self, is_descending: bool) -> Ordering {
        match (self, other) {
            (Self::Number(a), Self::Number(b)) => {
                reverse_if(is_descending, compare_numbers(*a, *b))
            }
            (Self::Text(a), Self::Text(b)) => reverse_if(is_descending, a.cmp(b)),
            _ => matches!(self, Self::Missing).cmp(&matches!(other, Self::Missing)),
        }
    }
}

#[inline]
pub(crate) fn reverse_if(is_reversed: bool, order: Ordering) -> Ordering {
    if is_reversed { order.reverse() } else { order }
}

/// Keeps the least `count` items of a sequence, in linear time.
pub(crate) struct TopK<T, F> {
    items: Vec<T>,
    count: usize,
    compare: F,
    /// The item at `count - 1` is the greatest of the first `count`.
    has_threshold: bool,
}

impl<T, F: Fn(&T, &T) -> Ordering> TopK<T, F> {
    pub(crate) fn new(count: usize, compare: F) -> Self {
        Self { items: Vec::new(), count, compare, has_threshold: false }
    }

    /// Returns an item that a new one must precede to be kept.
    #[inline]
    fn threshold(&self) -> Option<&T> {
        self.has_threshold.then(|| &self.items[self.count - 1])
    }

    #[inline]
    pub(crate) fn push(&mut self, item: T) {
        if self.count == 0 || self.threshold().is_some_and(|it| (self.compare)(&item, it).is_ge()) {
            return;
        }
        self.items.push(item);
        if self.items.len() >= self.count.saturating_mul(2).max(64) {
            self.items.select_nth_unstable_by(self.count - 1, &self.compare);
            self.items.truncate(self.count);
            self.has_threshold = true;
        }
    }

    /// Returns the items in ascending order.
    pub(crate) fn finish(mut self) -> Vec<T> {
        self.items.sort_unstable_by(&self.compare);
        self.items.truncate(self.count);
        self.items
    }
}
