// The page's frame: what the server remembers, asked for each second, and the section that the address names.

import { render, useErrorBoundary, useLayoutEffect } from './vendor/preact.js'
import { html, useEffect, useRef, useState, useRepeated, duration, span } from './dom.js'
import { past } from './server.js'
import { Overview } from './overview.js'
import { Keys } from './keys.js'
import { Clients } from './clients.js'
import { Slow } from './slow.js'
import { Cluster } from './cluster.js'

const SECTIONS = [
  ['overview', 'Overview', Overview],
  ['keys', 'Keys', Keys],
  ['slow', 'Slow log', Slow],
  ['clients', 'Clients', Clients],
  ['cluster', 'Cluster', Cluster],
]

// How far back charts go, and the seconds between their samples.
const SPANS = [
  [300, '5 min', 1],
  [900, '15 min', 1],
  [7200, '2 h', 10],
  [86400, '24 h', 120],
]

const THEMES = [
  ['auto', 'Auto'],
  ['light', 'Light'],
  ['dark', 'Dark'],
]

const remembered = name => localStorage.getItem(`tsubame-${name}`)
const remember = (name, value) => localStorage.setItem(`tsubame-${name}`, value)

// The section, and what the address says after it.
function useAddress() {
  const read = () => {
    const [name, ...rest] = location.hash.slice(1).split('/')
    return [SECTIONS.some(([known]) => known === name) ? name : 'overview', rest]
  }
  const [address, setAddress] = useState(read)
  useEffect(() => {
    const follow = () => setAddress(read())
    addEventListener('hashchange', follow)
    return () => removeEventListener('hashchange', follow)
  }, [])
  return address
}

// What the server remembers of the last `seconds`, as objects by the names of the fields.
function usePast(seconds, step) {
  const kept = useRef({ step: 0, now: 0, samples: [], events: new Map() })
  const [state, setState] = useState({ samples: [], events: [] })
  useRepeated(
    async isOver => {
      try {
        const isNew = kept.current.step !== step
        let answer = await past(step, isNew ? 0 : kept.current.now)
        if (isOver()) return
        if (isNew || answer.run !== kept.current.run) {
          if (!isNew) answer = await past(step, 0)
          kept.current = { step, run: answer.run, samples: [], events: new Map() }
        }
        const all = kept.current
        all.now = answer.now
        const samples = answer.samples.map(({ at, values, commands }) => ({
          at,
          ...Object.fromEntries(answer.fields.map((field, index) => [field, values[index]])),
          commands: commands.map(([id, calls, millis, p50, p99]) => ({
            name: answer.commands[id].replace('|', ' '),
            calls,
            millis,
            p50,
            p99,
          })),
        }))
        all.samples = [...all.samples, ...samples].filter(sample => sample.at > answer.now - 900e3 || step > 1)
        answer.events.forEach(event => all.events.set(event.id, event))
        setState({ server: answer, samples: all.samples, events: [...all.events.values()] })
      } catch (error) {
        if (!isOver()) setState(old => ({ ...old, error }))
      }
    },
    1000,
    [step],
  )
  const from = (state.server?.now ?? 0) - seconds * 1000
  return { ...state, seconds, samples: state.samples.filter(sample => sample.at > from) }
}

// What somebody should know at once, whichever section is open.
function warnings({ server, error, samples, events }) {
  // A user who may not call INFO is told so where something is missing.
  if (error?.status === 403 && !server) return []
  if (error) return [`No news from the server: ${error.message}.`]
  const last = samples.at(-1)
  const all = []
  if (server?.isLoading) all.push('The data are being loaded.')
  if (last?.stall >= 1000) all.push(`An event loop has been at one thing for ${duration(last.stall * 1000)}.`)
  if (server?.maxmemory && last?.memory > server.maxmemory * 0.95) all.push('Memory is almost at maxmemory.')
  // What is bad until something good follows.
  const event = events.findLast(({ tone }) => tone === 'bad' || tone === 'good')
  if (event?.tone === 'bad') all.push(html`${event.text}. <a href="#cluster">What happened</a>`)
  return all
}

// A fault in one section leaves the others alone.
function Fence({ children }) {
  const [error] = useErrorBoundary(error => console.error(error))
  return error ? html`<p class="trouble" role="alert">This part of the page has failed: ${error.message}</p>` : children
}

function App() {
  const [section, rest] = useAddress()
  const [seconds, setSeconds] = useState(Number(remembered('span')) || 300)
  const [theme, setTheme] = useState(remembered('theme') ?? 'auto')
  const step = SPANS.find(([value]) => value === seconds)?.[2] ?? 1
  const all = usePast(seconds, step)
  const { server } = all

  // Before the charts look which colours there are.
  useLayoutEffect(() => {
    document.documentElement.dataset.theme = theme
    remember('theme', theme)
  }, [theme])
  useEffect(() => remember('span', seconds), [seconds])
  useEffect(() => {
    const name = SECTIONS.find(([name]) => name === section)[1]
    document.title = `${name} · ${location.host} · Tsubame`
  }, [section])
  useEffect(() => {
    const jump = event => {
      if (event.ctrlKey || event.metaKey || event.altKey || event.target.matches('input, select, textarea')) return
      const chosen = SECTIONS[Number(event.key) - 1]
      if (chosen) location.hash = chosen[0]
      if (event.key === '/') {
        event.preventDefault()
        location.hash = 'keys'
        setTimeout(() => document.querySelector('input[type=search]')?.focus())
      }
    }
    addEventListener('keydown', jump)
    return () => removeEventListener('keydown', jump)
  }, [])

  const Section = SECTIONS.find(([name]) => name === section)[2]
  const nextTheme = THEMES[(THEMES.findIndex(([name]) => name === theme) + 1) % THEMES.length]
  return html`
    <a class="skip" href="#main" onClick=${event => (event.preventDefault(), document.getElementById('main').focus())}>To the content</a>
    <header class="top">
      <a class="brand" href="#overview"><img src="icon.svg" alt="" width="26" height="26" />Tsubame</a>
      <nav aria-label="Sections">
        ${SECTIONS.map(
          ([name, title], at) => html`
            <a key=${name} href=${`#${name}`} aria-current=${name === section ? 'page' : null} title=${`Key ${at + 1}`}>${title}</a>`,
        )}
      </nav>
      <p class="place">
        ${
          server &&
          html`<b>${location.host}</b>
          <span class=${`chip ${server.isReplica ? '' : 'strong'}`}>${server.isReplica ? 'replica' : 'primary'}</span>
          <span class="more">${server.version} · up ${span((server.now - server.started) / 1000)}</span>`
        }
      </p>
      <button type="button" class="quiet theme" onClick=${() => setTheme(nextTheme[0])} aria-label=${`Colours: ${theme}. Change to ${nextTheme[0]}`}>
        ${THEMES.find(([name]) => name === theme)[1]}
      </button>
    </header>
    <div role="status" class="warnings">${warnings(all).map((warning, at) => html`<p key=${at}>${warning}</p>`)}</div>
    <main id="main" tabindex="-1">
      <${Fence} key=${section}><${Section} ...${all} rest=${rest} theme=${theme} spans=${SPANS} onSpan=${setSeconds} /><//>
    </main>`
}

render(html`<${App} />`, document.getElementById('app'))
