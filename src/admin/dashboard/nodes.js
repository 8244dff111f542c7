// The load, memory, replication lag and backup status of every node, and their totals.

import { Card, Table, formatBytes, formatCount, formatSeconds, html, plural, useQuery, useRef } from './dom.js'
import { rangeText } from './routing.js'
import { parseInfo, runAll, throwIfError } from './server.js'

const POLL_MS = 2000

// A server ignores the sections that it does not have.
const INFO = ['INFO', 'server', 'clients', 'memory', 'stats', 'replication', 'cpu', 'keyspace', 'backup', 'persistence', 'tiered', 'cluster_info']

const cpuSeconds = info => Number(info.used_cpu_sys) + Number(info.used_cpu_user)

const keyCount = info =>
  Object.keys(info)
    .filter(name => /^db\d+$/.test(name))
    .reduce((sum, name) => sum + Number(/keys=(\d+)/.exec(info[name])[1]), 0)

// Returns the node with its `info` and its CPU usage since `before`, or with an `error`.
async function pollNode(node, before) {
  try {
    const info = parseInfo(throwIfError((await runAll([INFO], node))[0]))
    const old = before?.info?.run_id === info.run_id && before.info
    const cpu = old ? (1e6 * (cpuSeconds(info) - cpuSeconds(old))) / (info.server_time_usec - old.server_time_usec) : NaN
    return { ...node, info, cpu }
  } catch (error) {
    return { ...node, error }
  }
}

// Polls the nodes that `listNodes` returns, or else this server, while `isEnabled` is set. Returns
// `[stats, error]`. After an error there are no stats, because old figures would look current.
export function useNodeStats(listNodes, isEnabled) {
  const before = useRef([])
  const poll = async () => {
    if (!isEnabled) return null
    const nodes = listNodes ? await listNodes() : [{ address: 'This server' }]
    before.current = await Promise.all(nodes.map(node => pollNode(node, before.current.find(({ id }) => id === node.id))))
    return before.current
  }
  const [stats, error] = useQuery(poll, POLL_MS, [isEnabled])
  return [error ? null : stats, error]
}

// The bytes that a replica has yet to apply, or NaN if that is unknown. The two offsets come from
// requests that were sent at the same time.
function lagBytes({ info, primary }, stats) {
  const source = stats.find(({ id }) => id === primary)?.info
  const isComparable = info?.master_link_status === 'up' && source?.master_replid === info.master_replid
  return isComparable ? Math.max(source.master_repl_offset - info.slave_repl_offset, 0) : NaN
}

// A node that only rejects the user is not down.
export const isDown = ({ health, error }) => health !== 'up' || [502, 504].includes(error?.status)

// Returns why a replica could not replace its primary, or null if no reason is known.
export function replicaProblem(node) {
  const { info } = node
  if (isDown(node)) return 'is unreachable'
  if (node.isFailoverDisabled) return 'has automatic failover disabled'
  // The role in INFO may be newer than the list of nodes.
  if (info?.role !== 'slave') return null
  if (info.master_sync_in_progress === '1') return 'is in a full sync'
  const blocker = info.replica_promotion_blocker ?? 'none'
  if (blocker !== 'none') return `cannot be promoted (${blocker})`
  return info.master_link_status === 'up' ? null : 'has no link to the primary'
}

// Lists the shards that cannot fail over. Omits those whose primary is already down.
function ReplicaWarning({ stats }) {
  const shards = stats
    .filter(node => node.ranges.length && !isDown(node))
    .map(node => ({ ...node, replicas: stats.filter(({ primary }) => primary === node.id) }))
    .filter(({ replicas }) => replicas.every(replicaProblem))
    .sort((a, b) => a.ranges[0][0] - b.ranges[0][0])
  if (!shards.length) return null
  const describe = ({ address, ranges, replicas }) => {
    const problems = replicas.map(node => `replica ${node.address} ${replicaProblem(node)}`)
    return `${address} (slots ${rangeText(ranges)}): ${problems.join(', ') || 'no replica'}`
  }
  return html`
    <div class="partial notice" role="status" aria-label="Shards without a replica">
      <b>${plural(shards.length, 'shard has', 'shards have')} no working replica.</b>
      ${' If such a primary fails, its slots become unavailable.'}
      <ul>${shards.map(shard => html`<li key=${shard.id}>${describe(shard)}</li>`)}</ul>
    </div>`
}

export function Totals({ stats }) {
  if (!stats) return null
  const known = stats.filter(({ info }) => info)
  const owners = stats.filter(({ ranges }) => ranges.length)
  // A sum over nodes of which some did not report is a lower bound.
  const total = (nodes, value, format) => {
    const reporting = nodes.filter(({ info }) => info)
    const sum = reporting.reduce((sum, { info }) => sum + Number(value(info)), 0)
    return reporting.length ? `${reporting.length < nodes.length ? '≥ ' : ''}${format(sum)}` : '–'
  }
  const lags = stats.filter(({ primary }) => primary).map(node => lagBytes(node, stats))
  const unknownLags = lags.filter(Number.isNaN).length
  const lagNote = !lags.length ? 'no replicas' : unknownLags ? `unknown for ${plural(unknownLags, 'replica')}` : 'highest'
  const saved = known.reduce((sum, { info }) => sum + Number(info.compression_saved_bytes ?? 0) + Number(info.hash_template_saved_bytes ?? 0), 0)
  const figures = [
    ['Requests', total(stats, info => info.instantaneous_ops_per_sec, formatCount), 'per second'],
    ['Nodes', `${known.length} of ${stats.length}`, 'reporting'],
    ['Memory', total(stats, info => info.used_memory, formatBytes), saved ? `${formatBytes(saved)} saved by compression` : 'on all nodes'],
    ['Keys', total(owners, keyCount, formatCount), `in ${plural(owners.length, 'shard')}`],
    ['Replication lag', formatBytes(Math.max(...lags.filter(Number.isFinite))), lagNote],
    ['Clients', total(stats, info => info.connected_clients, formatCount), 'connected'],
  ]
  const missing = stats.filter(({ error }) => error).map(({ address }) => address)
  return html`
    <dl class="stats" role="group" aria-label="Cluster totals">
      ${figures.map(([name, value, note]) => html`<div key=${name}><dt>${name}</dt><dd>${value}</dd><dd class="more">${note}</dd></div>`)}
    </dl>
    ${missing.length > 0 && html`<p class="partial" role="status">The totals do not include ${missing.join(', ')}.</p>`}
    <${ReplicaWarning} stats=${stats} />`
}

function Status({ error }) {
  if (!error) return html`<span class="chip strong">up</span>`
  const labels = [
    [/^NOPERM/, 'permission denied'],
    [/^the node rejected/, 'user rejected'],
    [/^not forwarded/, 'not forwarded'],
  ]
  const label = labels.find(([pattern]) => pattern.test(error.reason))?.[1] ?? ([502, 504].includes(error.status) ? 'unreachable' : 'error')
  return html`<span class="chip bad">${label}</span> ${error.reason?.replace(/^(the node [\w ]+|not forwarded): /, '')}`
}

export function Lag({ node, stats }) {
  const { info } = node
  if (info.role !== 'slave') return '–'
  if (info.master_sync_in_progress === '1') return html`<span class="chip warning">full sync</span>`
  if (info.master_link_status !== 'up') return html`<span class="chip bad">link down</span>`
  const bytes = lagBytes(node, stats)
  return Number.isNaN(bytes) ? 'unknown' : formatBytes(bytes)
}

// Shows the fields of INFO backup.
function Backup({ info }) {
  if (info.backup_enabled !== '1') return 'not configured'
  const status = info.backup_status
  if (status === 'standby') return html`<span class="chip">standby</span>`
  // The clock of the node is used, because that of the browser may differ.
  const ago = time => `${formatSeconds(Math.max(info.server_time_usec / 1e6 - time, 0))} ago`
  const details = [
    `${Number(info.backup_lag_seconds).toFixed(1)} s behind`,
    Number(info.backup_last_snapshot_time) ? `snapshot ${ago(info.backup_last_snapshot_time)}` : 'no snapshot yet',
    Number(info.backup_errors) > 0 && plural(Number(info.backup_errors), 'error'),
  ]
  const tone = { streaming: 'strong', failing: 'bad' }[status] ?? ''
  return html`
    <span class=${`chip ${tone}`}>${status}</span> ${details.filter(Boolean).join(' · ')}
    ${status === 'failing' && html`<p class="error">${info.backup_last_error}</p>`}`
}

const Memory = ({ info }) =>
  Number(info.maxmemory)
    ? html`<meter min="0" max=${info.maxmemory} value=${info.used_memory}></meter> ${formatBytes(Number(info.used_memory))} of ${formatBytes(Number(info.maxmemory))}`
    : formatBytes(Number(info.used_memory))

// Lists the nodes by shard, each primary before its replicas.
export function Nodes({ stats, shards }) {
  const shardOf = node => shards.find(({ id }) => id === node.id || id === node.primary)
  const rank = node => 2 * (shardOf(node)?.number ?? stats.length + 1) + (node.isPrimary ? 0 : 1)
  const rows = [...stats].sort((a, b) => rank(a) - rank(b) || a.address.localeCompare(b.address))
  const name = node => {
    const shard = shardOf(node)
    return html`${shard && html`<i class="swatch" style=${{ background: `var(${shard.hue})` }}>${shard.number}</i> `}${node.address}`
  }
  const figure = (title, value, render) => ({
    name: title,
    title,
    number: true,
    sortKey: node => (node.info && Number(value(node))) || 0,
    render: node => (!node.info ? '–' : render ? render(node) : formatCount(Number(value(node)))),
  })
  return html`
    <${Card} title="Nodes">
      <${Table}
        label="Nodes"
        rows=${rows}
        rowKey=${({ id }) => id}
        columns=${[
          { name: 'node', title: 'Node', render: name },
          { name: 'role', title: 'Role', render: node => ((node.isPrimary ?? node.info?.role !== 'slave') ? 'primary' : 'replica') },
          { name: 'status', title: 'Status', wide: stats.some(({ error }) => error), render: node => html`<${Status} error=${node.error} />` },
          figure('Requests/s', ({ info }) => info.instantaneous_ops_per_sec),
          figure('CPU cores', ({ cpu }) => cpu, ({ cpu }) => (Number.isFinite(cpu) ? cpu.toFixed(2) : '–')),
          figure('Memory', ({ info }) => info.used_memory, Memory),
          figure('Keys', ({ info }) => keyCount(info)),
          figure('Clients', ({ info }) => info.connected_clients),
          figure('Lag', node => lagBytes(node, stats), node => html`<${Lag} node=${node} stats=${stats} />`),
          { name: 'backup', title: 'Backup', wide: true, render: ({ info }) => (info ? html`<${Backup} info=${info} />` : '–') },
        ]}
      />
    <//>`
}
