/**
 * Makes the nodes that tests start write their admin keys to a temporary folder. Otherwise, killed nodes would leave
 * their keys in the user's state folder.
 */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'

export default function setup(): () => void {
  const folder = mkdtempSync(join(tmpdir(), 'headrace-state-'))
  process.env['XDG_STATE_HOME'] = folder
  return () => rmSync(folder, { recursive: true, force: true })
}
