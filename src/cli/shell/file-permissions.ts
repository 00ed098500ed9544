/** The files of Headrace are private. Another user is told so, and not that they are missing or damaged. */
import { accessSync, constants, readdirSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { fieldOf } from '../../std/errors/thrown.ts'
import { CliError, exitCodes } from './exit-codes.ts'

/** Throws 'data-unreadable' when this user may not read the file or the folder. */
export function requireReadable(path: string): void {
  if (!isAccessDenied(path)) return
  throw new CliError(
    exitCodes.unavailable,
    'data-unreadable',
    `This user may not read ${path}.`,
    'Run the command as the user who owns it.',
  )
}

/** As `requireReadable`, and for each SQLite file of a folder. */
export function requireReadableData(path: string): void {
  requireReadable(path)
  if (statSync(path, { throwIfNoEntry: false })?.isDirectory() !== true) return
  for (const name of readdirSync(path)) if (name.endsWith('.sqlite')) requireReadable(join(path, name))
}

function isAccessDenied(path: string): boolean {
  try {
    accessSync(path, constants.R_OK)
    return false
  } catch (error) {
    return fieldOf(error, 'code') === 'EACCES'
  }
}
