import { InvalidArgumentError } from 'commander'
import { describe, expect, it } from 'vitest'
import { limitTable, flagName } from '../../../app/options.ts'
import { parseAddress, pickLimits, parseDuration, parseFraction, integerParser } from './flags.ts'

describe('flag values', () => {
  it('are parsed as integers within their bounds', () => {
    const read = integerParser(1, 100)
    expect(read('7')).toBe(7)
    expect(integerParser(0)('1_000_000')).toBe(1_000_000)
    for (const wrong of ['0', '101', '1.5', 'x', '', ' ', '1e9x', '_1', '1__0'])
      expect(() => read(wrong), wrong).toThrow(InvalidArgumentError)
  })

  it('are parsed as fractions, written as 0.1 or 10%', () => {
    expect([parseFraction('0.1'), parseFraction('10%'), parseFraction('0'), parseFraction('1')]).toEqual([0.1, 0.1, 0, 1])
    for (const wrong of ['-0.1', '1.1', '101%', 'x', '']) expect(() => parseFraction(wrong), wrong).toThrow(InvalidArgumentError)
  })

  it('are parsed as durations with a unit, which defaults to seconds', () => {
    expect(['500ms', '10s', '2m', '1h', '3', '1.5s'].map(parseDuration)).toEqual([500, 10_000, 120_000, 3_600_000, 3_000, 1_500])
    for (const wrong of ['', 'x', '5 days', '-1s']) expect(() => parseDuration(wrong), wrong).toThrow(InvalidArgumentError)
  })

  it('are parsed as addresses, with or without a scheme and a host', () => {
    expect([':8080', 'localhost:3000', 'http://h:1/', 'https://h/base/'].map(parseAddress)).toEqual([
      'http://127.0.0.1:8080',
      'http://localhost:3000',
      'http://h:1',
      'https://h/base',
    ])
    for (const wrong of ['ftp://h', 'http://', 'a b']) expect(() => parseAddress(wrong), wrong).toThrow(InvalidArgumentError)
  })
})

describe('the flags for limits', () => {
  it('are named after the limits, with dashes between the words', () => {
    expect(flagName('batchCommandsMax')).toBe('--batch-commands-max')
    expect(flagName('partitions')).toBe('--partitions')
  })

  it('yield only the limits that were set on the command line', () => {
    expect(pickLimits({ batchCommandsMax: 7, port: 1, json: true }, limitTable)).toEqual({ batchCommandsMax: 7 })
  })
})
