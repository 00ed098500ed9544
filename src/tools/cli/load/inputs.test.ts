/** Tests how `headrace load --from` reads its input file. */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { temporaryFolder } from '../../../../test/support/apps.ts'
import { createRandom } from '../../../std/random.ts'
import { openInputs } from './inputs.ts'

async function inputsIn(content: string | Buffer): Promise<string[]> {
  const from = join(temporaryFolder(), 'inputs.ndjson')
  writeFileSync(from, content)
  const next = await openInputs({ from }, createRandom(1))
  const inputs: string[] = []
  for (let input = await next(0); input !== null; input = await next(inputs.length)) inputs.push(input)
  return inputs
}

test('the input file yields the same inputs with LF, CRLF and a byte order mark', async () => {
  const lines = ['[{"a":"ë"}]', '{"b":2}', '3']
  for (const text of [lines.join('\n'), `\ufeff${lines.join('\r\n\r\n')}\r\n`]) expect(await inputsIn(text)).toEqual(lines)
})

test.each([
  ['a JSON array', '[\n{"a":1},\n{"a":2}\n]', 'line 1, is not JSON'],
  ['lines that end in CR', '{"a":1}\r{"a":2}\r', 'line 1, is not JSON'],
  ['an invalid later line', '1\n\n{a:1}\n', 'line 3, is not JSON'],
  ['UTF-16', Buffer.from('\ufeff1\n', 'utf16le'), 'line 1, is not UTF-8'],
  ['Latin-1', Buffer.from('1\n"Zoë"\n', 'latin1'), 'line 2, is not UTF-8'],
  ['no bytes', '', 'is empty'],
  ['only white space', '\ufeff\r\n \n', 'is empty'],
])('an input file with %s is refused', async (_what, content, cause) => {
  await expect(inputsIn(content)).rejects.toThrow(cause)
})
