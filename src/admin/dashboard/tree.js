// Shows the keys as a tree of prefixes, with the number of keys and the memory usage of each.
// The tree has a bounded size, and extrapolates its figures until the scan is complete.

import { formatBytes, formatCount, html, plural, useEffect, useLoaded, useState } from './dom.js'
import { KeyLink } from './keys.js'
import { MeasurementCoverage, useMeasurement } from './scan.js'
import { parseInfo, run, text } from './server.js'

// Limits of the tree. The keys that do not fit still count for the prefixes above them.
const PREFIXES_PER_NODE_MAX = 1000
const KEYS_PER_NODE_MAX = 100
const ENTRIES_MAX = 100_000
const DEPTH_MAX = 10

const PAGE_SIZE = 50

// A prefix with fewer scanned keys is not extrapolated. `user:7:` may have only the one key that
// was seen.
const SAMPLE_MIN = 30

// The scanned keys of a prefix. They are counted by shard, because the scan covers a different
// fraction of each.
class Tally {
  shards = new Map()

  add({ shard, memory }) {
    if (!this.shards.has(shard)) this.shards.set(shard, { count: 0, memory: 0 })
    const sum = this.shards.get(shard)
    sum.count++
    sum.memory += memory || 0
  }

  // Returns the total of `field`, with each shard multiplied by `weight(shard)`.
  total(field, weight = () => 1) {
    let total = 0
    for (const [shard, sum] of this.shards) total += sum[field] * weight(shard)
    return total
  }
}

// `rest` counts the keys that are in neither `children` nor `keys`.
const createNode = prefix => ({ prefix, all: new Tally(), children: null, keys: [], rest: null })

// The limits only ever close a node to new entries. A prefix is therefore in the tree from its
// first key on, or not at all.
function addKey(tree, delimiter, row) {
  const parts = delimiter ? text(row.key).split(delimiter, DEPTH_MAX + 1) : []
  let node = tree.root
  const hasRoom = () => node === tree.root || tree.entries < ENTRIES_MAX
  const addToRest = () => (node.rest ??= new Tally()).add(row)
  node.all.add(row)
  for (const part of parts.slice(0, -1)) {
    node.children ??= new Map()
    if (!node.children.has(part)) {
      if (node.children.size === PREFIXES_PER_NODE_MAX || !hasRoom()) return addToRest()
      node.children.set(part, createNode(node.prefix + part + delimiter))
      tree.entries++
    }
    node = node.children.get(part)
    node.all.add(row)
  }
  if (node.keys.length === KEYS_PER_NODE_MAX || !hasRoom()) return addToRest()
  // SCAN can return a key more than once.
  const id = JSON.stringify(row.key)
  if (node.keys.some(key => key.id === id)) return
  node.keys.push({ ...row, id })
  tree.entries++
}

// Returns a function that converts a tally to `{count, memory, sign, memorySign}`. A sign marks an
// estimate or a lower bound.
function estimator({ scan, result, unmeasured }) {
  const open = scan.shards.filter(({ isDone }) => !isDone)
  const isLowerBound = scan.problems.length > 0 || open.some(({ size }) => size === undefined)
  const scanned = shard => result.root.all.shards.get(shard).count
  const weight = shard => (shard.isDone ? 1 : Math.max(shard.size / scanned(shard), 1))
  return tally => {
    const isEstimate = scan.hasMore && !isLowerBound && tally.total('count') >= SAMPLE_MIN
    const total = field => tally.total(field, isEstimate ? weight : undefined)
    const sign = isEstimate ? '≈ ' : scan.hasMore || isLowerBound ? '≥ ' : ''
    const memorySign = unmeasured && !sign ? '≥ ' : sign
    return { count: Math.round(total('count')), memory: total('memory'), sign, memorySign }
  }
}

function Figures({ count, memory, sign, memorySign, memoryMax }) {
  const keys = sign === '≈ ' ? `${formatCount(count)} keys` : plural(count, 'key')
  return html`<span class="side">
    <small>${sign}${keys}</small>
    <meter min="0" max=${memoryMax} value=${memory} title="Share of the memory of all keys"></meter>
    <b>${memorySign}${formatBytes(memory)}</b>
  </span>`
}

function Prefix({ node, parent, figures, view }) {
  const [isOpen, setIsOpen] = useState(false)
  return html`<li>
    <button type="button" class="row" aria-expanded=${isOpen} title=${node.prefix}
      onClick=${() => setIsOpen(!isOpen)}>
      <span class="name">${node.prefix.slice(parent.prefix.length)}</span>
      <${Figures} ...${figures} memoryMax=${view.memoryMax} />
    </button>
    ${isOpen && html`<ul><${Entries} node=${node} view=${view} /></ul>`}
  </li>`
}

// The keys that the tree does not list. A search can find them, unless the prefix is not text.
function Rest({ node, view }) {
  const pattern = `${node.prefix.replace(/[*?[\]\\]/g, '\\$&')}*`
  return html`<li>
    <button type="button" class="row" title=${`Search for ${pattern}`}
      disabled=${node.prefix.includes('\\x')} onClick=${() => view.onSearch(pattern)}>
      <span class="name rest">other keys</span>
      <${Figures} ...${view.estimate(node.rest)} memoryMax=${view.memoryMax} />
    </button>
  </li>`
}

// Lists the prefixes and then the keys of a node, each by memory usage.
function Entries({ node, view }) {
  const [limit, setLimit] = useState(PAGE_SIZE)
  const prefixes = [...(node.children?.values() ?? [])]
    .map(child => ({ node: child, figures: view.estimate(child.all) }))
    .sort((a, b) => b.figures.memory - a.figures.memory)
  const keys = [...node.keys].sort((a, b) => (b.memory || 0) - (a.memory || 0))
  const hidden = prefixes.length + keys.length - limit
  const renderPrefix = child =>
    html`<${Prefix} key=${`prefix ${child.node.prefix}`} ...${child} parent=${node} view=${view} />`
  const renderKey = row => html`
    <${KeyLink} key=${row.id} row=${row} db=${view.db} selected=${view.selected}>
      ${formatBytes(row.memory)}
    <//>`
  return html`
    ${prefixes.slice(0, limit).map(renderPrefix)}
    ${keys.slice(0, Math.max(limit - prefixes.length, 0)).map(renderKey)}
    ${hidden > 0 &&
    html`<li>
      <button type="button" class="quiet" onClick=${() => setLimit(limit + PAGE_SIZE)}>
        More (${hidden.toLocaleString('en')})
      </button>
    </li>`}
    ${node.rest && html`<${Rest} node=${node} view=${view} />`}`
}

function Tree({ target, delimiter, selected, onSearch }) {
  const [state, measure, stop] = useMeasurement(
    target,
    () => ({ root: createNode(''), entries: 0 }),
    (tree, rows) => rows.forEach(row => addKey(tree, delimiter, row)),
  )
  useEffect(() => void measure(), [])
  const { scan, result, scanned, isBusy } = state
  if (!scan) return html`<p class="end" role="status">Scanning…</p>`
  const estimate = estimator(state)
  const memoryMax = estimate(result.root.all).memory
  const size = scan.shards.reduce((sum, shard) => sum + shard.size, 0)
  const count =
    scan.hasMore && size > scanned
      ? `${scanned.toLocaleString('en')} of ${plural(size, 'key')}`
      : plural(scanned, 'key')
  const button = (name, onClick) =>
    html`<button type="button" key=${name} onClick=${onClick}>${name}</button>`
  const scanButton = scan.hasMore
    ? button('Scan all keys', () => measure(Infinity))
    : button('Scan again', () => measure())
  const view = { estimate, memoryMax, db: target.db, selected, onSearch }
  return html`
    <${MeasurementCoverage} ...${state} />
    <ul class="keys tree" aria-label="Key tree"><${Entries} node=${result.root} view=${view} /></ul>
    <p class="end" role="status">
      ${scan.scannedShards > 0 && `Scanned ${count}${scan.extent}. `}
      ${isBusy ? button('Stop', stop) : scanButton}
    </p>
    ${scan.hasMore &&
    html`<p class="hint">
      ${'≈ is an estimate from the scanned keys, and ≥ counts only those keys. '}
      Large keys and hash tags can skew an estimate, and a prefix can be missing.
    </p>`}`
}

export function KeyTree(props) {
  const [delimiter, setDelimiter] = useState(':')
  const [isConfirmed, setIsConfirmed] = useState(false)
  const [info, error] = useLoaded(async () => parseInfo(await run('INFO', 'tiered')), [])
  if (!info && !error) return null
  if (info?.tiered_enabled === '1' && !isConfirmed)
    return html`
      <p class="hint">Measuring a key reads its value from tiered storage if it is cold.</p>
      <button type="button" onClick=${() => setIsConfirmed(true)}>Scan keys</button>`
  const submit = event => {
    event.preventDefault()
    setDelimiter(event.currentTarget.elements.delimiter.value)
  }
  return html`
    <form class="delimiter" onSubmit=${submit} onChange=${submit}>
      <label>Delimiter <input name="delimiter" defaultValue=":" autocomplete="off" /></label>
    </form>
    <${Tree} key=${delimiter} delimiter=${delimiter} ...${props} />`
}
