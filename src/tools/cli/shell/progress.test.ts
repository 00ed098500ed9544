import { afterEach, expect, test, vi } from 'vitest'
import { formatCopyProgress, withCopyProgress } from './progress.ts'
import { createTerminal, type Terminal, type TerminalStreams, widthOf } from './terminal.ts'

const gib = 1024 ** 3

afterEach(() => void vi.useRealTimers())

function terminalOf(isTTY: boolean): { readonly terminal: Terminal; readonly out: string[]; readonly err: string[] } {
  const [out, err] = [[], []] as [string[], string[]]
  const stream = (lines: string[]) => ({ isTTY, columns: 80, write: (text: string) => lines.push(text) })
  const streams = { stdout: stream(out), stderr: stream(err), environment: { NO_COLOR: '1' } }
  return { terminal: createTerminal(true, streams as unknown as TerminalStreams), out, err }
}

test('without a terminal, a copy periodically logs its progress and the remaining time of its phase', async () => {
  vi.useFakeTimers()
  const { terminal, out, err } = terminalOf(false)
  await withCopyProgress(terminal, async (onProgress) => {
    for (const phase of ['copying', 'summing'] as const) {
      onProgress({ phase, bytes: { done: 0, total: 12 * gib } })
      onProgress({ phase, bytes: { done: 3 * gib, total: 12 * gib } })
      await vi.advanceTimersByTimeAsync(5_000)
    }
    onProgress({ phase: 'checking', bytes: null })
    await vi.advanceTimersByTimeAsync(5_000)
  })
  await vi.advanceTimersByTimeAsync(60_000)
  expect(err).toEqual([
    '  copying   3.0 GiB of 12.0 GiB   25 %  15 s left\n',
    '  summing   3.0 GiB of 12.0 GiB   25 %  15 s left\n',
    '  checking  for 5 s\n',
  ])
  expect(out).toEqual([])
})

test('the progress line of a copy, including its bar, fits in 80 columns and has a constant width', () => {
  const { terminal } = terminalOf(true)
  const total = 900 * gib
  const lines = [0, 1000 * 1024, 20 * gib, total].map((done) =>
    formatCopyProgress(terminal, { phase: 'copying', bytes: { done, total } }, 59_000),
  )
  expect(lines.map(widthOf)).toEqual([79, 79, 79, 79])
  expect(lines.at(-1)).toMatch(/100 % .* ━+$/)
})
