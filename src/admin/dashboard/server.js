// Requests to the server's admin API, and helpers that decode the replies.

// A failed request. `status` is the HTTP status, or 0 if the server is unreachable. The
// message is the `reason`, after the address of the node if the request was for a specific one.
export class RequestError extends Error {
  constructor(status, reason, node) {
    super(node ? `${node.address}: ${reason}` : reason)
    this.reason = reason
    this.status = status
  }
}

async function request(path, options) {
  let response
  try {
    // Browsers refuse to fetch a URL that contains credentials, as the page's own URL may. They
    // cache the login, so the credentials can be left out.
    response = await fetch(new URL(path, location.origin + location.pathname), options)
  } catch {
    throw new RequestError(0, 'the server is not responding')
  }
  if (!response.ok) throw new RequestError(response.status, (await response.text()).trim())
  return response.json()
}

// The server's client port.
let port = 0

// The names of the value types that are not built in.
export let extensionTypes = []

// Fetches the samples (`step` seconds apart) and events after `since`, in Unix milliseconds.
export async function fetchHistory(step, since) {
  const history = await request(`api/past/${step}/${since}`)
  port = history.port
  extensionTypes = history.extensionTypes
  return history
}

// Returns the likely dashboard URL of another node, assuming that its admin port has the same
// offset from its client port as on this node.
export function dashboardUrl(address) {
  const i = address.lastIndexOf(':')
  const adminPort = Number(address.slice(i + 1)) + Number(location.port) - port
  return port && i > 0 && adminPort > 0 && adminPort < 65536
    ? `${location.protocol}//${address.slice(0, i)}:${adminPort}/`
    : null
}

// Runs commands on one connection and returns all replies. An error reply is `{error}`. If `node`
// has an `id`, the server forwards the commands to that node of the cluster.
export const runAll = (commands, node) =>
  request(node?.id ? `api/nodes/${node.id}/commands` : 'api/commands', {
    method: 'POST',
    headers: { 'content-type': 'application/json' },
    body: JSON.stringify(commands),
  }).catch(error => {
    throw node?.id ? new RequestError(error.status, error.message, node) : error
  })

// Runs one command. Throws if the reply is an error.
export async function run(...args) {
  const [reply] = await runAll([args])
  return throwIfError(reply)
}

export function throwIfError(reply) {
  if (reply?.error) throw new RequestError(200, reply.error)
  return reply
}

// Converts a map reply, or a flat array of names and values, to an object.
export function fields(reply) {
  if (reply?.map) return Object.fromEntries(reply.map.map(([name, value]) => [text(name), value]))
  const object = {}
  for (let i = 0; i + 1 < (reply?.length ?? 0); i += 2) object[text(reply[i])] = reply[i + 1]
  return object
}

// A bulk string is a JavaScript string, or `{base64}` if it is not valid UTF-8.
export const toBytes = bulk =>
  bulk?.base64 === undefined
    ? new TextEncoder().encode(String(bulk))
    : Uint8Array.from(atob(bulk.base64), char => char.charCodeAt(0))

export const isBinary = bulk => bulk?.base64 !== undefined

export const hex = byte => byte.toString(16).padStart(2, '0')

// Formats a bulk string for display. Unprintable bytes are escaped as `\xff`, as in redis-cli.
export function text(bulk) {
  if (!isBinary(bulk)) return String(bulk).replace(/[\x00-\x08\x0b-\x1f\x7f]/g, char => `\\x${hex(char.charCodeAt(0))}`)
  return Array.from(toBytes(bulk), byte =>
    byte >= 32 && byte < 127 ? String.fromCharCode(byte) : `\\x${hex(byte)}`,
  ).join('')
}

// Parses the `name:value` lines of INFO and similar replies into an object.
export const parseInfo = reply =>
  Object.fromEntries(
    String(reply)
      .split('\r\n')
      .filter(line => line.includes(':'))
      .map(line => [line.slice(0, line.indexOf(':')), line.slice(line.indexOf(':') + 1)]),
  )
