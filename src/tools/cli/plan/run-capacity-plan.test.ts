/** Tests how `headrace plan` reads the JSON file with the results of a load run. */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { temporaryFolder } from '../../../../test/support/apps.ts'
import { createTerminal } from '../shell/terminal.ts'
import { plan } from './run-capacity-plan.ts'

function planFrom(content: string | Buffer): Promise<number> {
  const file = join(temporaryFolder(), 'run.json')
  writeFileSync(file, content)
  return plan(createTerminal(false), { available: 0.999 }, file)
}

test('the results file may have a byte order mark', async () => {
  await expect(planFrom('\ufeff{"commands":1,"nodes":null}\r\n')).rejects.toThrow('a node restarted or reported nothing')
})

test('a results file that is not UTF-8 or not JSON is refused with that cause', async () => {
  await expect(planFrom(Buffer.from('\ufeff{}', 'utf16le'))).rejects.toThrow('run.json is not UTF-8')
  await expect(planFrom('{\n"nodes":null,\n}')).rejects.toThrow('run.json is not JSON at position 16')
})
