import { describe, expect, it } from 'vitest'
import { formatBytes, formatCount, formatDuration, pluralize } from '../../../std/text/format.ts'
import { formatCents, createTerminal, formatPercent, truncateText, formatTable, type TerminalStreams, widthOf } from './terminal.ts'

function streams(isTTY: boolean, environment: Record<string, string> = {}): TerminalStreams & { out: string; err: string } {
  const written = { out: '', err: '' }
  const stream = (name: 'out' | 'err') => ({
    isTTY,
    columns: 80,
    write(text: string) {
      written[name] += text
    },
  })
  return Object.assign(written, { stdout: stream('out'), stderr: stream('err'), environment }) as unknown as TerminalStreams & {
    out: string
    err: string
  }
}

describe('the terminal', () => {
  it('shows colours on a terminal only, and never with NO_COLOR or TERM=dumb', () => {
    const red = (written: ReturnType<typeof streams>): string => {
      const terminal = createTerminal(false, written)
      terminal.print(terminal.style('red', 'x'))
      return written.out
    }
    expect(red(streams(true))).toBe('\u001b[31mx\u001b[39m\n')
    expect(red(streams(false))).toBe('x\n')
    expect(red(streams(true, { NO_COLOR: '1' }))).toBe('x\n')
    expect(red(streams(true, { NO_COLOR: '' }))).toBe('\u001b[31mx\u001b[39m\n')
    expect(red(streams(true, { TERM: 'dumb' }))).toBe('x\n')
  })

  it('escapes colour codes and line breaks in a text, even when its own colours are enabled', () => {
    const written = streams(true)
    const terminal = createTerminal(false, written)
    terminal.print(terminal.style('red', 'a\u001b[39m\n'))
    terminal.note('\u001b[32mb\r')
    expect(written.out).toBe('\u001b[31ma\\u001b[39m\\n\u001b[39m\n')
    expect(written.err).toBe('\\u001b[32mb\\r\n')
  })

  it('aligns columns that contain escaped characters, accents and wide characters', () => {
    const lines = formatTable(['a\n', 'e\u0301', '東京', '🙂', 'abcde'].map((cell) => [cell, '|']))
    expect(lines).toEqual(['  a\\n    |', '  e\u0301      |', '  東京   |', '  🙂     |', '  abcde  |'])
  })

  it('truncates a long text, and marks the truncation with an ellipsis', () => {
    expect(truncateText('x'.repeat(50), 10)).toBe(`${'x'.repeat(9)}…`)
    expect(truncateText('x'.repeat(10), 10)).toBe('x'.repeat(10))
    expect(truncateText('🙂'.repeat(50), 4)).toBe('🙂🙂🙂…')
    expect([...truncateText('\u0000'.repeat(5_000_000), 10)]).toHaveLength(10)
  })

  it('writes only JSON to standard output with --json, and only text results without it', () => {
    const json = streams(false)
    const terminal = createTerminal(true, json)
    terminal.print('words')
    terminal.note('passing')
    terminal.printJson({ a: 1 })
    expect(json.out).toBe('{"a":1}\n')
    expect(json.err).toBe('words\npassing\n')

    const plain = streams(false)
    const other = createTerminal(false, plain)
    other.print('words')
    other.printJson({ a: 1 })
    expect(plain.out).toBe('words\n')
  })

  it('aligns columns by their visible width, ignoring colour codes', () => {
    const red = createTerminal(false, streams(true)).style('red', 'ab')
    expect(widthOf(red)).toBe(2)
    expect(
      formatTable(
        [
          ['a', '1'],
          ['bcd', '100'],
        ],
        ['left', 'right'],
      ),
    ).toEqual(['  a      1', '  bcd  100'])
    expect(
      formatTable([
        [red, 'x'],
        ['abc', 'y'],
      ])[0],
    ).toBe(`  ${red}   x`)
  })

  it('formats numbers in a human-readable form', () => {
    expect(formatCount(1234567)).toBe('1,234,567')
    expect(pluralize(1, 'batch', 'batches')).toBe('1 batch')
    expect(pluralize(2, 'batch', 'batches')).toBe('2 batches')
    expect([0.008, 0.82, 12, 123.4, 3400, 125_000, 12_000_000, 440_000_000, Number.NaN].map(formatDuration)).toEqual([
      '8 µs',
      '0.82 ms',
      '12.0 ms',
      '123 ms',
      '3.4 s',
      '2 min 5 s',
      '3 h 20 min',
      '5 d 2 h',
      '–',
    ])
    expect(formatPercent(0.1234)).toBe('12.3 %')
    expect([512, 2048, 5 * 1024 ** 3].map(formatBytes)).toEqual(['512 bytes', '2.0 KiB', '5.0 GiB'])
    expect([123456, 5, -250].map(formatCents)).toEqual(['1,234.56', '0.05', '-2.50'])
  })
})
