// Time series charts, drawn with uPlot. All charts on a page share one cursor.

import { html, useEffect, useRef, useState } from './dom.js'

const HEIGHT = 150

// Resolves a CSS custom property to a colour that the canvas accepts.
function colour(name) {
  const probe = document.createElement('i')
  probe.style.color = `var(${name})`
  document.body.append(probe)
  const value = getComputedStyle(probe).color
  probe.remove()
  return value
}

const withAlpha = (rgb, alpha) => rgb.replace(/^rgb\((.*)\)$/, `rgba($1, ${alpha})`)

const DAY_SECONDS = 86400

const isSameDay = (a, b) => new Date(a).toDateString() === new Date(b).toDateString()

// A chart needs no dates if all of it is today. The times are in Unix milliseconds.
const needsDates = (from, to) => !isSameDay(from, to) || !isSameDay(to, Date.now())

// Formats the time axis labels. A label has the time of day, or the day if ticks are a day or more
// apart. A second line has the date or the year where that changes. Omits labels that the right
// edge would clip.
const timeLabels = range => (plot, all, _axis, _space, step) => {
  const [from, to] = range.current
  const day = date => date.toLocaleDateString('en-GB', { day: 'numeric', month: 'short' })
  const lines = date => {
    if (step >= DAY_SECONDS) return [day(date), String(date.getFullYear())]
    const time = date.toLocaleTimeString('en-GB').slice(0, step < 60 ? 8 : 5)
    const year = date.getFullYear() === new Date().getFullYear() ? '' : ` ${date.getFullYear()}`
    return [time, needsDates(from * 1000, to * 1000) ? day(date) + year : '']
  }
  const pixelsToEdge = seconds => ((to - seconds) / (to - from)) * plot.width
  const labels = all.map(seconds => lines(new Date(seconds * 1000)))
  return labels.map(([first, second], at) => {
    const shown = second && second !== labels[at - 1]?.[1] ? [first, second] : [first]
    const length = Math.max(...shown.map(line => line.length))
    return pixelsToEdge(all[at]) > 3 * length - 10 ? shown.join('\n') : ''
  })
}

const timeAxisHeight = (_, labels) => (labels?.some(label => label.includes('\n')) ? 38 : 24)

// Stacks each series on top of the following ones, so that the areas add up to the total.
function stack(values) {
  const sums = []
  let above = null
  for (const series of [...values].reverse()) {
    above = series.map((value, i) => (value ?? 0) + (above?.[i] ?? 0))
    sums.unshift(above)
  }
  return sums
}

// Tick increments for an axis in bytes.
const BYTE_INCREMENTS = Array.from({ length: 50 }, (_, power) => 2 ** power)

const powersOfTen = (_, axis, min, max) => {
  const all = []
  for (let value = min; value <= max * 1.01; value *= 10) all.push(value)
  return all
}

function plotOptions({ series, isStacked, isLog, isBytes, isFitted, minTop = 1, format, range }, width, onCursor) {
  const [labelColour, gridColour] = [colour('--faint'), colour('--line')]
  const font = `11px ${getComputedStyle(document.body).fontFamily}`
  const axis = { stroke: labelColour, font, ticks: { show: false } }
  return {
    width,
    height: HEIGHT,
    padding: [10, 14, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false, y: false }, sync: { key: 'past' }, points: { size: 7 } },
    scales: {
      x: { range: () => range.current },
      y: isLog
        ? {
            distr: 3,
            range: (_, min, max) => [
              10 ** Math.floor(Math.log10(Math.max(min, 0.1))),
              10 ** Math.ceil(Math.log10(Math.max(max, 1) * 1.01)),
            ],
          }
        : isFitted
          ? {}
          : { range: (_, min, max) => [0, Math.max(max * 1.12, minTop)] },
    },
    axes: [
      { ...axis, size: timeAxisHeight, space: 60, grid: { show: false }, values: timeLabels(range) },
      {
        ...axis,
        size: 54,
        space: 30,
        gap: 6,
        grid: { stroke: gridColour, width: 1 },
        values: (_, all) => all.map(format),
        ...(isLog ? { splits: powersOfTen, filter: (_, all) => all } : isBytes ? { incrs: BYTE_INCREMENTS } : {}),
      },
    ],
    series: [
      {},
      ...series.map(({ name, hue, isDashed, isPlain }) => {
        const stroke = colour(hue)
        return {
          label: name,
          stroke,
          width: isStacked ? 1 : 1.75,
          dash: isDashed ? [5, 4] : undefined,
          fill: isStacked ? withAlpha(stroke, 0.55) : isPlain ? undefined : withAlpha(stroke, 0.1),
          points: { show: false },
        }
      }),
    ],
    bands: isStacked ? series.slice(1).map((_, i) => ({ series: [i + 1, i + 2] })) : undefined,
    hooks: { setCursor: [plot => onCursor(plot.cursor.idx ?? null)] },
  }
}

// Each of `series` is {name, hue, values}. `times` are in Unix seconds. The y axis extends to at
// least `minTop`, or covers just the values if `isFitted`. The legend shows the values under the
// cursor, or else the latest ones.
export function Chart({ title, times, from, now, series, format, isStacked, isLog, isBytes, isFitted, minTop, theme }) {
  const container = useRef()
  const plot = useRef()
  const range = useRef()
  const [cursorIndex, setCursorIndex] = useState(null)
  range.current = [from / 1000, now / 1000]

  const shape = JSON.stringify([theme, isStacked, isLog, series.map(({ name, hue }) => [name, hue])])
  const values = series.map(item => item.values)
  const data = [
    times,
    ...(isStacked ? stack(values) : isLog ? values.map(all => all.map(value => value || null)) : values),
  ]

  useEffect(() => {
    const width = () => Math.max(container.current.clientWidth, 50)
    const createPlot = () => {
      plot.current?.destroy()
      plot.current = new uPlot(
        plotOptions({ series, isStacked, isLog, isBytes, isFitted, minTop, format, range }, width(), setCursorIndex),
        data,
        container.current,
      )
    }
    createPlot()
    const observer = new ResizeObserver(() => plot.current.setSize({ width: width(), height: HEIGHT }))
    observer.observe(container.current)
    const colourScheme = matchMedia('(prefers-color-scheme: dark)')
    colourScheme.addEventListener('change', createPlot)
    return () => {
      observer.disconnect()
      colourScheme.removeEventListener('change', createPlot)
      plot.current.destroy()
      plot.current = null
    }
  }, [shape])
  useEffect(() => plot.current.setData(data), [times])

  // The arrow keys move the cursor.
  const onKeyDown = event => {
    const by = { ArrowLeft: -1, ArrowRight: 1 }[event.key]
    if (!by || !times.length) return
    event.preventDefault()
    const next = Math.min(Math.max((plot.current.cursor.idx ?? times.length) + by, 0), times.length - 1)
    plot.current.setCursor({ left: plot.current.valToPos(times[next], 'x'), top: 10 })
  }
  const index = cursorIndex !== null && cursorIndex < times.length ? cursorIndex : times.length - 1
  const formatValue = item => (item.values[index] == null ? '–' : format(item.values[index]))
  const date = new Date(times[index] * 1000)
  const cursorTime = date[needsDates(from, now) ? 'toLocaleString' : 'toLocaleTimeString']('en-GB')
  const description = `${title}: ${series.map(item => `${item.name} ${formatValue(item)}`).join(', ')}`
  return html`
    <section class="card chart">
      <header>
        <h2>${title}</h2>
        <time class=${cursorIndex === null ? 'hidden' : ''}>${index >= 0 && cursorTime}</time>
      </header>
      <div
        ref=${container}
        class="plot"
        role="img"
        tabindex="0"
        aria-label=${description}
        onKeyDown=${onKeyDown}
        onBlur=${() => plot.current?.setCursor({ left: -10, top: -10 })}
      ></div>
      <ul class="legend" aria-hidden="true">
        ${series.map(item => html`<li key=${item.name}><i style=${{ background: `var(${item.hue})` }}></i>${item.name} <b>${formatValue(item)}</b></li>`)}
      </ul>
    </section>`
}
