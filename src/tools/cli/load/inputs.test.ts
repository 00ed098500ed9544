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

test('the input file yields the same inputs in every encoding and with every line ending', async () => {
  const lines = ['[{"a":"ë"}]', '{"b":2}', '3']
  for (const end of ['\n', '\r\n\r\n', '\r']) {
    const text = `\ufeff${lines.join(end)}`
    for (const content of [text, Buffer.from(text + end, 'utf16le')]) expect(await inputsIn(content)).toEqual(lines)
  }
})

test('the input file is refused if it is not NDJSON, or contains bytes that cannot be decoded', async () => {
  await expect(inputsIn('[\n{"a":1},\n{"a":2}\n]')).rejects.toThrow('is not NDJSON at line 1: a JSON array')
  await expect(inputsIn(Buffer.from('1\n"Zoë"\n', 'latin1'))).rejects.toThrow('line 2, column 4: the byte 0xEB')
})
