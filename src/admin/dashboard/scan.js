// Scans the keys of all shards, and keeps track of what the scan could not cover.

import { ErrorMessage, html, plural, useEffect, useRef, useState } from './dom.js'
import {
  SLOTS,
  fetchNodes,
  hasSlot,
  keySlot,
  parseNodes,
  rangeText,
  runAsking,
  runOnNode,
  slotCount,
} from './routing.js'
import { throwIfError } from './server.js'

// The number of keys that a measurement covers by default, and the COUNT of each of its steps.
export const MEASURED_KEYS_MAX = 20_000
const MEASURE_COUNT = 500

export class Scan {
  // Each shard is `{node, cursor, isDone, error, size}`. Without a node, it is the server of this
  // page.
  shards = []
  // The reasons why keys may be missing, other than the errors of shards.
  gaps = []

  static async start(target) {
    const scan = Object.assign(new Scan(), { target })
    let nodes = [undefined]
    try {
      if (target.isCluster) nodes = (await fetchNodes()).filter(node => node.ranges.length)
    } catch (error) {
      scan.gaps.push(`Only this node was searched: ${error.message}`)
    }
    const unassigned = SLOTS - slotCount(nodes.flatMap(node => node?.ranges ?? [[0, SLOTS - 1]]))
    if (unassigned) scan.gaps.push(`No node serves ${plural(unassigned, 'slot')}.`)
    scan.shards = nodes.map(node => ({ node, cursor: '0' }))
    return scan
  }

  // Sets the `size` of each shard that reports its number of keys.
  async countKeys() {
    const count = async shard => {
      const [size] = await runOnNode(this.target, shard.node, [['DBSIZE']]).catch(() => [])
      if (Number.isInteger(size)) shard.size = size
    }
    await Promise.all(this.shards.map(count))
  }

  get hasMore() {
    return this.shards.some(({ isDone }) => !isDone)
  }

  get scannedShards() {
    return this.shards.filter(({ error }) => !error).length
  }

  get problems() {
    const failed = this.shards.filter(({ error }) => error)
    const describe = ({ node, error }) => (node ? `${node.address} (slots ${rangeText(node.ranges)}): ${error.reason}` : error.message)
    return [...failed.map(describe), ...this.gaps]
  }

  // The words that qualify a number of keys, such as " in 2 of 3 shards (incomplete)".
  get extent() {
    const total = this.shards.length
    const part = this.scannedShards < total ? `${this.scannedShards} of ` : ''
    const shards = this.shards[0]?.node ? ` in ${part}${plural(total, 'shard')}` : ''
    return `${this.hasMore ? ' so far' : ''}${shards}${this.problems.length ? ' (incomplete)' : ''}`
  }

  // Sends one SCAN with `options` to each unfinished shard. `toRows(runBatch, keys, shard)`
  // converts keys to rows, where `runBatch` runs commands on their node. Returns the rows of all
  // shards. A shard that fails is not scanned further.
  async next(options, toRows) {
    const step = async shard => {
      const { node } = shard
      const rows = []
      try {
        const commands = [['SCAN', shard.cursor, ...options]]
        if (node) commands.push(['CLUSTER', 'NODES'])
        const replies = await runOnNode(this.target, node, commands)
        const [[cursor, keys], nodes] = replies.map(throwIfError)
        for (const [run, part] of node ? this.route(node, nodes, keys) : [[runOnNode, keys]]) {
          const runBatch = commands => run(this.target, node, commands)
          if (part.length) rows.push(...(await toRows(runBatch, part, shard)))
        }
        Object.assign(shard, { cursor, isDone: cursor === '0' })
      } catch (error) {
        Object.assign(shard, { error, isDone: true })
      }
      return rows
    }
    return (await Promise.all(this.shards.filter(({ isDone }) => !isDone).map(step))).flat()
  }

  // Groups the keys that `node` returned by the function that reaches them without MOVED. `nodes`
  // is its current reply to CLUSTER NODES. Omits the keys that it no longer serves.
  route(node, nodes, keys) {
    const now = parseNodes(nodes).find(({ isMyself }) => isMyself)
    if (!now.openSlots.length && rangeText(now.ranges) === rangeText(node.ranges))
      return [[runOnNode, keys]]
    // A key that moves between two shards during the scan can be missed on both.
    const gap = `${node.address}: slots were being moved during the search.`
    if (!this.gaps.includes(gap)) this.gaps.push(gap)
    const keysIn = owners => keys.filter(key => owners.some(owner => hasSlot(owner, keySlot(key))))
    return [
      [runOnNode, keysIn([now])],
      [runAsking, keysIn(now.openSlots.filter(({ isImport }) => isImport))],
    ]
  }
}

// Says why the result of a scan is not complete.
export function Coverage({ scan }) {
  if (!scan?.problems.length) return null
  if (!scan.target.isCluster) return html`<${ErrorMessage} error=${scan.shards[0].error} />`
  return html`
    <div class="partial" role="alert">
      <b>The result is incomplete.</b>
      <ul>${scan.problems.map(problem => html`<li key=${problem}>${problem}</li>`)}</ul>
    </div>`
}

// Returns `{key, type, memory, error}` for each key that still exists. A user may be allowed to
// list a key but not to read it.
async function measure(runBatch, keys, shard) {
  const replies = await runBatch(keys.flatMap(key => [['MEMORY', 'USAGE', key], ['TYPE', key]]))
  const toRow = (key, at) => {
    const [memory, type] = replies.slice(2 * at, 2 * at + 2)
    const error = memory?.error
    return { key, shard, error, memory: error ? NaN : memory, type: type?.error ? undefined : type }
  }
  return keys.map(toRow).filter(({ memory }) => memory !== null)
}

// Measures the memory usage of keys, one small batch per shard at a time. `add(result, rows)` adds
// a batch to the result that `create()` returned.
//
// Returns `[state, run, stop]`. `run(limit)` measures about `limit` more keys, or starts again if
// the scan has ended.
export function useMeasurement(target, create, add) {
  const [state, setState] = useState({ scanned: 0 })
  const isStopped = useRef(false)
  const stop = () => (isStopped.current = true)
  useEffect(() => stop, [])
  const start = async () => {
    const scan = await Scan.start(target)
    await scan.countKeys()
    return { scan, result: create(), scanned: 0, unmeasured: 0 }
  }
  const run = async (limit = MEASURED_KEYS_MAX) => {
    isStopped.current = false
    setState(old => ({ ...old, isBusy: true }))
    const next = state.scan?.hasMore ? { ...state } : await start()
    const end = next.scanned + limit
    do {
      const rows = await next.scan.next(['COUNT', MEASURE_COUNT], measure)
      const failed = rows.filter(({ error }) => error)
      add(next.result, rows)
      next.scanned += rows.length
      next.unmeasured += failed.length
      next.error ??= failed[0]?.error
      next.isBusy = next.scan.hasMore && next.scanned < end && !isStopped.current
      setState({ ...next })
    } while (next.isBusy)
  }
  return [state, run, stop]
}

// Says why the state of `useMeasurement` is not complete.
export const MeasurementCoverage = ({ scan, unmeasured, error }) => html`
  <${Coverage} scan=${scan} />
  ${unmeasured > 0 &&
  html`<p class="partial" role="alert">
    The memory usage of ${plural(unmeasured, 'key')} is unknown: ${error}
  </p>`}`
