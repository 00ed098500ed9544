import { PassThrough } from 'node:stream'
import { describe, expect, it } from 'vitest'
import { confirmAction } from './confirm.ts'
import { createTerminal, type Terminal } from './terminal.ts'

function terminalOf({ json = false, tty = true } = {}): { readonly terminal: Terminal; stderrText(): string } {
  const stderr = Object.assign(new PassThrough(), { isTTY: tty })
  const terminal = createTerminal(json, { stdout: new PassThrough(), stderr, environment: {} })
  return { terminal, stderrText: () => String(stderr.read() ?? '') }
}

const typed = (text: string, isTTY = true): PassThrough & { isTTY: boolean } => {
  const input = Object.assign(new PassThrough(), { isTTY })
  input.end(text)
  return input
}

describe('an irreversible action', () => {
  it.each([
    ['y\n', true],
    ['YES\n', true],
    ['n\n', false],
    ['\n', false],
    ['yesterday\n', false],
    ['', false],
  ])('prompts for confirmation on a terminal, and the input %j means %s', async (input, meaning) => {
    const { terminal, stderrText } = terminalOf()
    expect(await confirmAction(terminal, { action: 'Undo it', yes: undefined }, typed(input))).toBe(meaning)
    expect(stderrText()).toContain('Undo it?')
  })

  it('does not prompt for confirmation with --yes', async () => {
    const { terminal, stderrText } = terminalOf({ tty: false })
    expect(await confirmAction(terminal, { action: 'Undo it', yes: true }, typed('n\n', false))).toBe(true)
    expect(stderrText()).toBe('')
  })

  it.each([
    ['with --json', { json: true }, true],
    ['when the prompt is not visible', { tty: false }, true],
    ['when the input is not interactive', {}, false],
  ])('is refused %s', async (_, streams, isInputTty) => {
    const { terminal } = terminalOf(streams)
    await expect(confirmAction(terminal, { action: 'Undo it', yes: undefined }, typed('y\n', isInputTty))).rejects.toThrow('Undo it')
  })
})
