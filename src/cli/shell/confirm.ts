/** Asks before what cannot be undone. */
import { createInterface } from 'node:readline'
import { CliError, exitCodes } from './exit-codes.ts'
import type { Terminal } from './terminal.ts'

export interface Confirmation {
  /** What is about to be done: "Roll back shop_n1_… in stock and wallet". */
  readonly action: string
  /** --yes. */
  readonly yes: boolean | undefined
}

type InputStream = NodeJS.ReadableStream & { readonly isTTY?: boolean }

/** False when the person says no. Throws 'confirmation-missing' where nobody can be asked. */
export async function confirmAction(
  terminal: Terminal,
  { action, yes }: Confirmation,
  input: InputStream = process.stdin,
): Promise<boolean> {
  if (yes === true) return true
  if (terminal.json || !terminal.isInteractive || input.isTTY !== true)
    throw new CliError(
      exitCodes.usage,
      'confirmation-missing',
      `${action}: this cannot be undone.`,
      'Pass --yes to skip the confirmation prompt.',
    )
  // The question is a notice, and goes where they go; standard output keeps the result alone.
  terminal.note(`${action}? This cannot be undone. [y/N]`)
  const lines = createInterface({ input })
  try {
    const line = await new Promise<string>((resolve) => lines.once('line', resolve).once('close', () => resolve('')))
    if (/^y(es)?$/i.test(line.trim())) return true
    terminal.note('Nothing was done.')
    return false
  } finally {
    lines.close()
  }
}
