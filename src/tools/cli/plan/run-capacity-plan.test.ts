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

test('the results file is read in the encodings that PowerShell writes', async () => {
  const text = '\ufeff{"commands":1,"nodes":null}\r\n'
  for (const content of [text, Buffer.from(text, 'utf16le')])
    await expect(planFrom(content)).rejects.toThrow('a node restarted or reported nothing')
})

test('a results file with invalid JSON is refused with the line and column of the error', async () => {
  await expect(planFrom('{\n"nodes":null,\n}')).rejects.toThrow('run.json is not JSON at line 2, column 13: a trailing comma')
})
