/** Prints the details of one dead letter or follow-up. */
import type { FollowUpCause } from '../../../home/follow-up-contract.ts'
import { formatTable, type Terminal } from './terminal.ts'

/** Fields whose value is undefined are left out. */
export function printFields(terminal: Terminal, fields: Readonly<Record<string, string | undefined>>): void {
  const rows = Object.entries(fields).flatMap(([name, value]) => (value === undefined ? [] : [[terminal.style('dim', name), value]]))
  for (const line of formatTable(rows)) terminal.print(line)
}

export function printValue(terminal: Terminal, heading: string, value: unknown): void {
  printLines(terminal, heading, JSON.stringify(value, null, 2))
}

export function printLines(terminal: Terminal, heading: string, text: string): void {
  terminal.print()
  terminal.print(`  ${terminal.style('dim', heading)}`)
  for (const line of text.split('\n')) terminal.print(`  ${line}`)
}

/** Returns the fields that name the command or the schedule that has sent a follow-up. */
export function causeFields(cause: FollowUpCause): Record<string, string> {
  if (cause.schedule !== undefined) return { cause: `the schedule ${cause.schedule}` }
  return { 'cause': `${cause.command} at position ${cause.position}`, 'cause id': cause.id }
}
