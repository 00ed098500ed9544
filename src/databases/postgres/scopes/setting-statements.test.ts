import { expect, it } from 'vitest'
import { calledFunctions, mayChangeSettings } from './setting-statements.ts'

it.each(['\n', '\r\n'])('sees a function call across a comment that ends with %j', (newline) => {
  const statement = [`select use_tenant -- first.${newline}(1)`]
  expect([mayChangeSettings(statement), calledFunctions(statement)]).toEqual([true, ['use_tenant']])
})
