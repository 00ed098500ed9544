import { execFileSync } from 'node:child_process'
import fc from 'fast-check'
import { expect, test } from 'vitest'
import { shellOperand, shellWord } from './shell-quoting.ts'

test('a shell reads any text as one word, and as it was', () => {
  const texts = fc.sample(fc.string({ unit: fc.constantFrom(...'a1 \'"\\$`;&|<>(){}[]*?~#!=%,-é'), maxLength: 6 }), {
    seed: 24,
    numRuns: 500,
  })
  const printed = execFileSync('sh', ['-c', `printf '%s\\n' ${texts.map(shellWord).join(' ')}`], { encoding: 'utf8' })
  expect(printed.split('\n').slice(0, -1)).toEqual(texts)
})

test('a plain word has no quotes, and an operand is no flag', () => {
  expect(['trip-1', 'redis://db:6379/1', '--all', 'a b'].map(shellOperand)).toEqual(['trip-1', 'redis://db:6379/1', '-- --all', "'a b'"])
})
