// Finds the nodes of the cluster, and runs commands on the node that owns their keys.

import { RequestError, runAll, throwIfError, toBytes } from './server.js'

export const SLOTS = 16384

const REDIRECTS_MAX = 5

// Parses the key-by-key migrations (`[7000->-ID]`) that CLUSTER NODES lists for the local node.
// Returns the slot ranges grouped by peer and direction.
function parseOpenSlots(tokens) {
  const migrations = new Map()
  for (const [, slot, direction, peer] of tokens.map(token => /^\[(\d+)-([<>])-(\w+)\]$/.exec(token)).filter(Boolean)) {
    const migration = migrations.get(direction + peer) ?? { peer, isImport: direction === '<', ranges: [] }
    const last = migration.ranges.at(-1)
    if (last?.[1] === slot - 1) last[1]++
    else migration.ranges.push([Number(slot), Number(slot)])
    migrations.set(direction + peer, migration)
  }
  return [...migrations.values()]
}

// Parses the reply of CLUSTER NODES.
export function parseNodes(reply) {
  return reply
    .trim()
    .split('\n')
    .map(line => {
      const [id, endpoint, flags, primary, , , epoch, link, ...slots] = line.split(' ')
      const [address, name] = endpoint.split(',')
      const hasFlag = flag => flags.split(',').includes(flag)
      return {
        id,
        address: address.replace(/@.*/, ''),
        name,
        primary: primary === '-' ? null : primary,
        epoch: Number(epoch),
        isMyself: hasFlag('myself'),
        isPrimary: hasFlag('master'),
        isFailoverDisabled: hasFlag('nofailover'),
        health: hasFlag('fail') ? 'failed' : hasFlag('fail?') ? 'unreachable' : link === 'connected' ? 'up' : 'disconnected',
        ranges: slots
          .filter(slot => !slot.startsWith('['))
          .map(slot => slot.split('-').map(Number))
          .map(([first, last = first]) => [first, last]),
        openSlots: parseOpenSlots(slots.filter(slot => slot.startsWith('['))),
      }
    })
}

export const slotCount = ranges => ranges.reduce((sum, [first, last]) => sum + last - first + 1, 0)

export const rangeText = ranges => ranges.map(([first, last]) => (first === last ? first : `${first}–${last}`)).join(', ')

export const hasSlot = ({ ranges }, slot) =>
  ranges.some(([first, last]) => first <= slot && slot <= last)

// Returns the hash slot of a key: the CRC16 (XMODEM) of its hash tag, or else of the whole key.
export function keySlot(key) {
  const bytes = toBytes(key)
  const open = bytes.indexOf('{'.charCodeAt(0))
  const close = open < 0 ? -1 : bytes.indexOf('}'.charCodeAt(0), open)
  let crc = 0
  for (const byte of close > open + 1 ? bytes.subarray(open + 1, close) : bytes) {
    crc ^= byte << 8
    for (let bit = 0; bit < 8; bit++) crc = ((crc << 1) ^ (crc & 0x8000 ? 0x1021 : 0)) & 0xffff
  }
  return crc % SLOTS
}

// Returns the nodes of the cluster as `node` sees them. The default is the node of this page.
export async function fetchNodes(node) {
  const [reply] = await runAll([['CLUSTER', 'NODES']], node)
  return parseNodes(throwIfError(reply))
}

// A command that ends its batch unless it has this reply. The later commands do not run then.
export const expecting = (reply, command) => ({ command, expect: reply })

// Runs commands in a database of one node. The keys keep their idle time unless `touches` is set.
export async function runOnNode({ db, touches, isCluster }, node, commands) {
  const setup = [
    !touches && ['CLIENT', 'NO-TOUCH', 'ON'],
    // The nodes are unknown, and the node of this page may be a replica.
    isCluster && !node && ['READONLY'],
    db !== 0 && expecting('OK', ['SELECT', db]),
  ].filter(Boolean)
  const replies = await runAll([...setup, ...commands], node)
  if (db !== 0) throwIfError(replies[setup.length - 1])
  return replies.slice(setup.length)
}

// Runs commands whose keys share a slot, and follows MOVED and ASK. A redirect repeats all of the
// commands, so they may write only with one command or one transaction. The owner of `target.key`
// is tried first, or else `target.node`. `target.route.last` is set to the node that replied.
export async function runIn(target, commands) {
  let [node, isAsking] = [(await findOwner(target)) ?? target.node, false]
  for (let redirects = 0; ; redirects++) {
    const replies = await (isAsking ? runAsking : runOnNode)(target, node, commands)
    const redirect = replies.map(reply => /^(MOVED|ASK) (\d+) /.exec(reply?.error)).find(Boolean)
    if (!redirect || redirects === REDIRECTS_MAX) {
      target.route.last = node
      return replies
    }
    ;[node, isAsking] = await resolveRedirect(node, redirect)
  }
}

// Returns the primary that owns `key`, if that is known. A redirect counts as an error in the
// statistics of a node, so the slot map is not cached: it would be stale after a failover.
async function findOwner({ isCluster, key }) {
  if (!isCluster || key === undefined) return undefined
  const [nodes, slot] = [await fetchNodes().catch(() => []), keySlot(key)]
  return nodes.find(node => hasSlot(node, slot))
}

// Returns `[node, isAsking]`. The server forwards only to node IDs, and the address in a redirect
// can be empty or an alias. The slot is therefore looked up on the node that sent the redirect.
async function resolveRedirect(from, { 1: kind, 2: slot, input }) {
  const nodes = await fetchNodes(from).catch(error => {
    throw new RequestError(error.status, `${error.message} (required to follow ${input})`)
  })
  const isInvolved = item => hasSlot(item, Number(slot))
  const migration = kind === 'ASK' && nodes.flatMap(node => node.openSlots).find(isInvolved)
  const node = nodes.find(migration ? ({ id }) => id === migration.peer : isInvolved)
  if (!node) throw new RequestError(200, `No node serves slot ${slot}.`)
  return [node, Boolean(migration)]
}

// Sends ASKING before each command. Before MULTI, it applies to the whole transaction.
export async function runAsking(target, node, commands) {
  const asking = expecting('OK', ['ASKING'])
  const multi = commands.findIndex(step => (step.command ?? step)[0] === 'MULTI')
  const steps = commands.flatMap((step, at) => (multi >= 0 && at > multi ? [step] : [asking, step]))
  const replies = await runOnNode(target, node, steps)
  return replies.filter((reply, at) => steps[at] !== asking || !throwIfError(reply))
}
