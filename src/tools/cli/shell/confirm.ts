/** Asks the user for confirmation before an action that cannot be undone. */
import { createInterface } from 'node:readline'
import { CliError, exitCodes } from './exit-codes.ts'
import type { Terminal } from './terminal.ts'

export interface Confirmation {
  /** The description of the action to confirm, such as "Roll back shop_n1_… in stock and wallet". */
  readonly action: string
  /** True if --yes was passed. */
  readonly yes: boolean | undefined
}

type InputStream = NodeJS.ReadableStream & { readonly isTTY?: boolean }

/** Returns false if the user declines. Throws 'confirmation-missing' without --yes, unless the session is interactive. */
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
  // The prompt goes to standard error like other notices, so that standard output contains only the result.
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
