// The Cluster section of a member of a replication group: its members and their problems.

import { Events, Node } from './cluster.js'
import { Consistency, ShardState, describeState, nodeIds } from './consistency.js'
import { Card, ErrorMessage, Loading, Table, html, plural } from './dom.js'
import { Lag, Nodes, isDown, replicaProblem, useNodeStats } from './nodes.js'
import { parseNodes } from './routing.js'
import { run } from './server.js'

// These limits are those of `tsubame cluster status`.
const CLOCK_OFFSET_MS_MAX = 1000
const SAVE_MS_MAX = 1000
const AVAILABLE_BYTES_MIN = 1 << 20
const VOTERS_MIN = 3

const fetchMembers = async () => parseNodes(await run('CLUSTER', 'MEMBERS'))

const formatOffset = ms => (Math.abs(ms) < 1000 ? `${ms} ms` : `${(ms / 1000).toFixed(1)} s`).replace(/^(?=[1-9])/, '+')

// Returns the members with their `state` and `isVoter`, and the INFO fields of the member that has
// the newest metadata. A member that is cut off does not know that it has left the in-sync set.
function describeGroup(stats) {
  const revision = info => Number(info.cluster_metadata_revision ?? 0)
  const newest = stats.flatMap(({ info }) => info ?? []).sort((a, b) => revision(b) - revision(a))[0] ?? {}
  const [voters, inSync] = [nodeIds(newest.cluster_voters), nodeIds(newest.cluster_shard_members)]
  const members = stats.map(node => {
    const own = node.info?.cluster_shard_state
    const state = own === 'in-sync' && !inSync.includes(node.id) ? 'out-of-sync' : own
    return { ...node, state, isVoter: voters.includes(node.id) }
  })
  return { newest, members: members.sort((a, b) => b.isPrimary - a.isPrimary || a.address.localeCompare(b.address)) }
}

function memberProblems(member) {
  const { info, state, error } = member
  if (isDown(member)) return ['is unreachable']
  if (!info) return [`could not be checked (${error.reason})`]
  const offset = Number(info.cluster_clock_offset_ms)
  const isFull = info.maxmemory_policy === 'noeviction' && !Number(info.evictable_databases) && info.tiered_enabled !== '1' && Number(info.maxmemory) > 0
  return [
    info.loading === '1' ? 'is loading its data' : describeState(state).problem,
    member.primary && replicaProblem(member),
    Math.abs(offset) > CLOCK_OFFSET_MS_MAX && `has a clock offset of ${formatOffset(offset)}`,
    Number(info.dir_available_bytes) < AVAILABLE_BYTES_MIN && 'has a full disk',
    info.aof_last_write_status === 'err' && 'cannot write its append-only file',
    info.aof_enabled === '1' && info.aof_last_bgrewrite_status === 'err' && 'could not rewrite its append-only file',
    info.rdb_last_bgsave_status === 'err' && 'could not save a snapshot',
    Number(info.cluster_metadata_save_ms) > SAVE_MS_MAX && 'is a voter with a slow disk, which delays failovers',
    isFull && info.used_memory - (info.mem_not_counted_for_evict ?? 0) >= Number(info.maxmemory) && 'has reached maxmemory',
    Number(info.connected_clients) >= Number(info.maxclients) && 'has reached maxclients',
  ].filter(Boolean)
}

// Makes no claim that a member which could not be checked might disprove.
function groupProblems({ members, newest }) {
  const mayHave = condition => members.some(member => !isDown(member) && (!member.info || condition(member)))
  const voters = nodeIds(newest.cluster_voters).length
  if (!members.some(({ ranges }) => ranges.length)) return ['The group has not formed yet. Start all of its members.']
  return [
    !mayHave(({ state }) => state === 'serving') && 'No member accepts writes.',
    !mayHave(({ state }) => state === 'in-sync') && 'No replica is in sync.',
    !mayHave(({ info }) => info.cluster_metadata_leader === '1') && 'The voters have no leader, so failover is not possible.',
    voters > 0 && voters < VOTERS_MIN && `The group has only ${plural(voters, 'voter')} instead of three.`,
  ].filter(Boolean)
}

const findProblems = group => [
  ...groupProblems(group),
  ...group.members.flatMap(member => memberProblems(member).map(problem => `${member.address} ${problem}.`)),
]

function Members({ members }) {
  const ifReporting = render => member => (member.info ? render(member) : '–')
  return html`
    <${Card} title="Members">
      <${Table}
        label="Members"
        rows=${members}
        rowKey=${({ id }) => id}
        columns=${[
          { name: 'member', title: 'Member', render: member => html`<${Node} node=${member} />` },
          { name: 'role', title: 'Role', render: ({ primary, ranges }) => (primary ? 'replica' : ranges.length ? 'primary' : 'none') },
          { name: 'state', title: 'State', render: ifReporting(({ state }) => html`<${ShardState} state=${state} />`) },
          { name: 'voter', title: 'Voter', render: ({ isVoter, info }) => (info?.cluster_metadata_leader === '1' ? 'leader' : isVoter ? 'yes' : 'no') },
          { name: 'lag', title: 'Lag', number: true, render: ifReporting(member => html`<${Lag} node=${member} stats=${members} />`) },
          {
            name: 'clock',
            title: 'Clock offset',
            number: true,
            render: ifReporting(({ info }) => formatOffset(Number(info.cluster_clock_offset_ms ?? 0))),
          },
        ]}
      />
    <//>`
}

export function ReplicationGroup({ server, events }) {
  const [stats, error] = useNodeStats(fetchMembers, true)
  const group = stats && describeGroup(stats)
  const problems = group ? findProblems(group) : []
  const myself = group?.members.find(({ isMyself }) => isMyself)
  const nodeAddress = id => stats.find(node => node.id === id)?.address ?? id
  return html`
    <div class="bar">
      <h1>Replication group ${server.groupName}</h1>
      ${group &&
      html`<p>
        <span class=${`chip ${problems.length ? 'bad' : 'strong'}`}>${problems.length ? plural(problems.length, 'warning') : 'healthy'}</span>
        ${` ${plural(stats.length, 'member')}`}
      </p>`}
    </div>
    ${error ? html`<${ErrorMessage} error=${error} />` : !group && html`<${Loading} />`}
    ${problems.length > 0 &&
    html`<div class="partial notice" role="status" aria-label="Problems of the group">
      <ul>${problems.map(problem => html`<li key=${problem}>${problem}</li>`)}</ul>
      <code>tsubame cluster status</code> shows the remedies.
    </div>`}
    ${group &&
    html`<${Members} members=${group.members} />
      <${Consistency} info=${{ ...group.newest, cluster_shard_state: myself?.state }} nodeAddress=${nodeAddress} isGroup />
      <${Nodes} stats=${stats} shards=${[]} />`}
    <${Card} title="Events seen by this node"><${Events} events=${events} now=${server.now} /><//>`
}
