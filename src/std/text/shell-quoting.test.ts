import { execFileSync } from 'node:child_process'
import * as fc from 'fast-check'
import { expect, test } from 'vitest'
import { shellOperand, shellWord } from './shell-quoting.ts'

test('shellWord quotes any text so that a shell reads it unchanged as a single word', async () => {
  const texts = await fc.sample(fc.string({ unit: fc.constantFrom(...'a1 \'"\\$`;&|<>(){}[]*?~#!=%,-é'), maxLength: 6 }), {
    seed: 24,
    numRuns: 500,
  })
  const printed = execFileSync('sh', ['-c', `printf '%s\\n' ${texts.map(shellWord).join(' ')}`], { encoding: 'utf8' })
  expect(printed.split('\n').slice(0, -1)).toEqual(texts)
})

test('shellOperand leaves a plain word unquoted, and puts -- before an operand that looks like a flag', () => {
  expect(['trip-1', 'redis://db:6379/1', '--all', 'a b'].map(shellOperand)).toEqual(['trip-1', 'redis://db:6379/1', '-- --all', "'a b'"])
})
