/** Checks that the deprecated templates of `headrace load` generate the same inputs as in release 0.1.0, given the same seed. */
import { expect, test } from 'vitest'
import { createRandom } from '../../std/random.ts'
import { templateAsExpression } from './template.ts'

test.each([
  [
    '{"sku":"sku-{zipf(100)}","buyer":"b{i % 1000}","quantity":"{random(1, 5)}"}',
    [
      { 'sku': 'sku-0', 'buyer': 'b0', 'quantity': 5 },
      { 'sku': 'sku-3', 'buyer': 'b1', 'quantity': 2 },
      { 'sku': 'sku-16', 'buyer': 'b2', 'quantity': 2 },
      { 'sku': 'sku-0', 'buyer': 'b3', 'quantity': 2 },
    ],
  ],
  [
    '["{pick(\'a\', random(1, 9), zipf(5))}","{i}{i}"]',
    [
      ['a', '00'],
      [0, '11'],
      ['a', '22'],
      [3, '33'],
    ],
  ],
  [
    '{"n":"{(i + 1) * 7 / 2 - -1}","deep":{"fixed":[1,null,"{{\\"{i}\\"}}"]}}',
    [
      { 'n': 4, 'deep': { 'fixed': [1, null, '{"0"}'] } },
      { 'n': 8, 'deep': { 'fixed': [1, null, '{"1"}'] } },
      { 'n': 11, 'deep': { 'fixed': [1, null, '{"2"}'] } },
      { 'n': 15, 'deep': { 'fixed': [1, null, '{"3"}'] } },
    ],
  ],
])('%s generates the same inputs as in release 0.1.0', (template, inputs) => {
  const make = new Function('i', 'random', `return ${templateAsExpression(template)}`)
  const random = createRandom(7)
  expect([0, 1, 2, 3].map((i) => make(i, random))).toEqual(inputs)
})

test.each([
  '{ sku: "s{i}" }',
  '{"sku":"a"}',
  '{"text":"{{kept}} {5}"}',
  '{"text":"Dear {name}, {i}"}',
  '{"text":"{i am here}"}',
  '{"text":"{constructor(i)}"}',
])('%s is not treated as a template', (text) => {
  expect(templateAsExpression(text)).toBeNull()
})
