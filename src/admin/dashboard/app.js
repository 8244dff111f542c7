// The application shell. Polls the server's history every second and renders the section that the
// URL fragment selects.

import { render, useErrorBoundary, useLayoutEffect } from './vendor/preact.js'
import { html, useEffect, useRef, useState, usePolling, formatMicros, formatSeconds } from './dom.js'
import { fetchHistory } from './server.js'
import { Overview } from './overview.js'
import { Keys } from './keys.js'
import { Clients } from './clients.js'
import { SlowLog } from './slow.js'
import { Cluster } from './cluster.js'
import { ReplicationGroup } from './replication-group.js'
import { Console } from './console.js'
import { Search } from './search.js'

const ClusterOrGroup = props => html`<${props.server?.groupName ? ReplicationGroup : Cluster} ...${props} />`

const SECTIONS = [
  ['overview', 'Overview', Overview],
  ['keys', 'Keys', Keys],
  ['slow', 'Slow log', SlowLog],
  ['clients', 'Clients', Clients],
  ['cluster', 'Cluster', ClusterOrGroup],
  ['console', 'Console', Console],
  ['search', 'Search', Search],
]

// Chart time ranges: duration in seconds, label, and sample interval in seconds.
const TIME_RANGES = [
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

const loadSetting = name => localStorage.getItem(`tsubame-${name}`)
const saveSetting = (name, value) => localStorage.setItem(`tsubame-${name}`, value)

// Returns the section name and the remaining segments of the URL fragment.
function useRoute() {
  const read = () => {
    const [name, ...rest] = location.hash.slice(1).split('/')
    return [SECTIONS.some(([known]) => known === name) ? name : 'overview', rest]
  }
  const [route, setRoute] = useState(read)
  useEffect(() => {
    const onChange = () => setRoute(read())
    addEventListener('hashchange', onChange)
    return () => removeEventListener('hashchange', onChange)
  }, [])
  return route
}

// Polls the server's history. Returns the last `seconds` of samples, keyed by field name.
function useHistory(seconds, step) {
  const cache = useRef({ step: 0, now: 0, samples: [], events: new Map() })
  const [state, setState] = useState({ samples: [], events: [] })
  usePolling(
    async isCancelled => {
      try {
        const isNew = cache.current.step !== step
        let response = await fetchHistory(step, isNew ? 0 : cache.current.now)
        if (isCancelled()) return
        if (isNew || response.run !== cache.current.run) {
          if (!isNew) response = await fetchHistory(step, 0)
          cache.current = { step, run: response.run, samples: [], events: new Map() }
        }
        const all = cache.current
        all.now = response.now
        const samples = response.samples.map(({ at, values, commands }) => ({
          at,
          ...Object.fromEntries(response.fields.map((field, index) => [field, values[index]])),
          commands: commands.map(([id, calls, millis, p50, p99]) => ({
            name: response.commands[id].replace('|', ' '),
            calls,
            millis,
            p50,
            p99,
          })),
        }))
        all.samples = [...all.samples, ...samples].filter(sample => sample.at > response.now - 900e3 || step > 1)
        response.events.forEach(event => all.events.set(event.id, event))
        setState({ server: response, samples: all.samples, events: [...all.events.values()] })
      } catch (error) {
        if (!isCancelled()) setState(old => ({ ...old, error }))
      }
    },
    1000,
    [step],
  )
  const from = (state.server?.now ?? 0) - seconds * 1000
  return { ...state, seconds, samples: state.samples.filter(sample => sample.at > from) }
}

// Returns the warnings that are shown above every section.
function warnings({ server, error, samples, events }) {
  // If the user may not run INFO, each affected section shows the permission error instead.
  if (error?.status === 403 && !server) return []
  if (error) return [`Failed to update: ${error.message}.`]
  const last = samples.at(-1)
  const all = []
  if (server?.isLoading) all.push('The server is loading the dataset.')
  if (last?.stall >= 1000) all.push(`An event loop has been blocked for ${formatMicros(last.stall * 1000)}.`)
  if (server?.maxmemory && last?.memory > server.maxmemory * 0.95) all.push('Memory usage is close to maxmemory.')
  // A bad event stays visible until a good event follows it.
  const event = events.findLast(({ tone }) => tone === 'bad' || tone === 'good')
  if (event?.tone === 'bad') all.push(html`${event.text}. <a href="#cluster">View events</a>`)
  return all
}

// Keeps a rendering error in one section from breaking the rest of the page.
function ErrorBoundary({ children }) {
  const [error] = useErrorBoundary(error => console.error(error))
  return error ? html`<p class="error" role="alert">Failed to display this section: ${error.message}</p>` : children
}

function App() {
  const [section, rest] = useRoute()
  const [seconds, setSeconds] = useState(Number(loadSetting('span')) || 300)
  const [theme, setTheme] = useState(loadSetting('theme') ?? 'auto')
  const step = TIME_RANGES.find(([value]) => value === seconds)?.[2] ?? 1
  const all = useHistory(seconds, step)
  const { server } = all

  // A layout effect, so that the theme is set before the charts read their colours.
  useLayoutEffect(() => {
    document.documentElement.dataset.theme = theme
    saveSetting('theme', theme)
  }, [theme])
  useEffect(() => saveSetting('span', seconds), [seconds])
  useEffect(() => {
    const name = SECTIONS.find(([name]) => name === section)[1]
    document.title = `${name} · ${location.host} · Tsubame`
  }, [section])
  useEffect(() => {
    const onKeyDown = event => {
      if (event.ctrlKey || event.metaKey || event.altKey || event.target.closest('input, select, textarea, dialog')) return
      const chosen = SECTIONS[Number(event.key) - 1]
      if (chosen) location.hash = chosen[0]
      if (event.key === '/') {
        event.preventDefault()
        location.hash = 'keys'
        setTimeout(() => document.querySelector('input[type=search]')?.focus())
      }
    }
    addEventListener('keydown', onKeyDown)
    return () => removeEventListener('keydown', onKeyDown)
  }, [])

  const Section = SECTIONS.find(([name]) => name === section)[2]
  const nextTheme = THEMES[(THEMES.findIndex(([name]) => name === theme) + 1) % THEMES.length]
  return html`
    <a class="skip" href="#main" onClick=${event => (event.preventDefault(), document.getElementById('main').focus())}>Skip to content</a>
    <header class="top">
      <a class="brand" href="#overview"><img src="icon.svg" alt="" width="26" height="26" />Tsubame</a>
      <nav aria-label="Sections">
        ${SECTIONS.map(
          ([name, title], at) => html`
            <a key=${name} href=${`#${name}`} aria-current=${name === section ? 'page' : null} title=${`Shortcut: ${at + 1}`}>${title}</a>`,
        )}
      </nav>
      <p class="server">
        ${
          server &&
          html`<b>${location.host}</b>
          <span class=${`chip ${server.isReplica ? '' : 'strong'}`}>${server.isReplica ? 'replica' : 'primary'}</span>
          <span class="more">${server.version} · up ${formatSeconds((server.now - server.started) / 1000)}</span>`
        }
      </p>
      <button type="button" class="quiet theme" onClick=${() => setTheme(nextTheme[0])} aria-label=${`Theme: ${theme}. Switch to ${nextTheme[0]}`}>
        ${THEMES.find(([name]) => name === theme)[1]}
      </button>
    </header>
    <div role="status" class="warnings">${warnings(all).map((warning, at) => html`<p key=${at}>${warning}</p>`)}</div>
    <main id="main" tabindex="-1">
      <${ErrorBoundary} key=${section}><${Section} ...${all} rest=${rest} theme=${theme} timeRanges=${TIME_RANGES} onTimeRange=${setSeconds} /><//>
    </main>`
}

render(html`<${App} />`, document.getElementById('app'))
