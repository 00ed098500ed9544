import { expect, it } from 'vitest'
import { spellingOf } from './bound-tables.ts'

it('spells different bytes and different spatial values differently', () => {
  const values = [Buffer.from([0xfe]), Buffer.from([0xff]), { x: 1, y: 2 }, { x: 1, y: 3 }]
  expect(new Set(values.map((value) => spellingOf(['a'], { a: value as never }))).size).toBe(4)
})
