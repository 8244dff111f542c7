// What the page asks of the server, and how its answers are read.

// Why there is no answer: `status` is that of HTTP, or 0 if nobody could be reached.
export class Failure extends Error {
  constructor(status, text) {
    super(text)
    this.status = status
  }
}

async function request(path, options) {
  let response
  try {
    // Browsers fetch nothing from an address with a password in it, as the page's own may be. They remember the login.
    response = await fetch(new URL(path, location.origin + location.pathname), options)
  } catch {
    throw new Failure(0, 'the server does not answer')
  }
  if (!response.ok) throw new Failure(response.status, (await response.text()).trim())
  return response.json()
}

// Where this server takes commands.
let port = 0

// Samples in steps of so many seconds, and events, after a moment.
export async function past(step, since) {
  const answer = await request(`api/past/${step}/${since}`)
  port = answer.port
  return answer
}

// Another node's dashboard: most likely its admin port is as far from its own as here.
export function dashboardOf(address) {
  const at = address.lastIndexOf(':')
  const theirs = Number(address.slice(at + 1)) + Number(location.port) - port
  return port && at > 0 && theirs > 0 && theirs < 65536
    ? `${location.protocol}//${address.slice(0, at)}:${theirs}/`
    : null
}

// Runs commands on one connection and answers all replies; an error is `{error}`.
export const runAll = commands =>
  request('api/commands', {
    method: 'POST',
    headers: { 'content-type': 'application/json' },
    body: JSON.stringify(commands),
  })

// Runs one command; an error is thrown.
export async function run(...words) {
  const [reply] = await runAll([words])
  return checked(reply)
}

export function checked(reply) {
  if (reply?.error) throw new Failure(200, reply.error)
  return reply
}

// Map replies, and the lists of names and values that older commands answer, as an object.
export function fields(reply) {
  if (reply?.map) return Object.fromEntries(reply.map.map(([name, value]) => [text(name), value]))
  const object = {}
  for (let at = 0; at + 1 < (reply?.length ?? 0); at += 2) object[text(reply[at])] = reply[at + 1]
  return object
}

// Words are strings, or `{base64}` where they are no UTF-8.
export const bytesOf = word =>
  word?.base64 === undefined
    ? new TextEncoder().encode(String(word))
    : Uint8Array.from(atob(word.base64), char => char.charCodeAt(0))

export const isBinary = word => word?.base64 !== undefined

const hex = byte => byte.toString(16).padStart(2, '0')

// As people read it: bytes that are no text are written `\xff`, as redis-cli does.
export function text(word) {
  if (!isBinary(word)) return String(word).replace(/[\x00-\x08\x0b-\x1f\x7f]/g, char => `\\x${hex(char.charCodeAt(0))}`)
  return Array.from(bytesOf(word), byte =>
    byte >= 32 && byte < 127 ? String.fromCharCode(byte) : `\\x${hex(byte)}`,
  ).join('')
}

// The lines of INFO and its kin as an object.
export const infoOf = reply =>
  Object.fromEntries(
    String(reply)
      .split('\r\n')
      .filter(line => line.includes(':'))
      .map(line => [line.slice(0, line.indexOf(':')), line.slice(line.indexOf(':') + 1)]),
  )
