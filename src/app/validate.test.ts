import { expect, test } from 'vitest'
import { z } from 'zod'
import { codeOf } from '../../test/support/apps.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { validateInput } from './validate.ts'

test.each([
  ['stopping', 'handler-failed'],
  ['fenced', 'handler-failed'],
  ['command-unknown', 'handler-failed'],
  ['overloaded', 'overloaded'],
] as const)("a schema that throws the error '%s' of another app fails the validation with '%s'", async (thrownCode, expectedCode) => {
  const schema = z.string().refine(async () => {
    throw new HeadraceError(thrownCode)
  })
  expect(await codeOf(Promise.resolve(validateInput('c', schema, 'x', 60_000)))).toBe(expectedCode)
})
