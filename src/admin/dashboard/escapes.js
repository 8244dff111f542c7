// Converts between bulk strings and text with the escapes of redis-cli, without loss.

import { hex, isBinary, toBytes } from './server.js'

const NAMED = { '\\': '\\', '"': '"', n: '\n', r: '\r', t: '\t', a: '\x07', b: '\b' }

// Returns `true` if a text area shows the bulk string and keeps it unchanged. It would convert a
// carriage return to a line feed.
export const isPlainText = bulk => !isBinary(bulk) && !/[\x00-\x08\x0b-\x1f\x7f]/.test(bulk)

// Returns text that `unescape` converts back to the same bytes.
export function escape(bulk) {
  const escapeChar = char => ({ '\\': '\\\\', '\n': '\\n', '\r': '\\r', '\t': '\\t' })[char] ?? `\\x${hex(char.charCodeAt(0))}`
  return isBinary(bulk) ? atob(bulk.base64).replace(/[^ -[\]-~]/g, escapeChar) : bulk.replace(/[\x00-\x1f\x7f\\]/g, escapeChar)
}

// Returns the bulk string for text with escapes. Throws if an escape is invalid.
export function unescape(text) {
  // The parts at odd indexes are the escapes.
  const parts = text.split(/(\\x[\da-fA-F]{2}|\\.?)/su).map((part, at) => {
    if (at % 2 === 0) return [...toBytes(part)]
    if (part.length === 4) return [parseInt(part.slice(2), 16)]
    if (!NAMED[part[1]]) throw new Error(`Invalid escape ${part}. Write a byte as \\xff and a backslash as \\\\.`)
    return [NAMED[part[1]].charCodeAt(0)]
  })
  const bytes = Uint8Array.from(parts.flat())
  try {
    return new TextDecoder('utf-8', { fatal: true, ignoreBOM: true }).decode(bytes)
  } catch {
    return { base64: btoa(Array.from(bytes, byte => String.fromCharCode(byte)).join('')) }
  }
}

// Splits a command line into arguments. Escapes apply inside double quotes. Throws if the quotes
// are unbalanced.
export function splitLine(line) {
  const argument = /\s*(?:"((?:[^"\\]|\\.)*)"|'((?:[^'\\]|\\.)*)'|([^\s"']\S*))(?=\s|$)/sy
  const args = []
  while (line.slice(argument.lastIndex).trim()) {
    const [all, double, single, bare] = argument.exec(line) ?? []
    if (!all) throw new Error('Unbalanced quotes, or no space after a closing quote.')
    args.push(bare ?? single?.replaceAll("\\'", "'") ?? unescape(double))
  }
  return args
}
