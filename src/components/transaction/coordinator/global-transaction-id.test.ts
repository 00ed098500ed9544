import { describe, expect, it } from 'vitest'
import { gidPattern } from '../../../databases/participant-contract.ts'
import { checkDeployment, checkNode, gidPrefix, GidSource, noHomeTag, homeTag, parseGid, retirementGid } from './global-transaction-id.ts'

describe('a gid', () => {
  it('is valid on every engine, even if all of its parts have their maximum length', () => {
    const source = new GidSource({ deployment: 'a'.repeat(12), node: '9'.repeat(10), epoch: Number.MAX_SAFE_INTEGER })
    const gid = source.next(homeTag('stock'))
    expect(gid).toMatch(gidPattern)
    const longest = gid.replace(/[^_]+$/, 'z'.repeat(8))
    expect(longest).toMatch(gidPattern)
    expect(parseGid(longest)).toMatchObject({ number: 36 ** 8 - 1 })
  })

  it('identifies the coordinator that created it, and the home that stores its decision', () => {
    const source = new GidSource({ deployment: 'shop', node: 'n1', epoch: 77 })
    source.next(noHomeTag)
    const parts = parseGid(source.next(homeTag('stock')))
    expect(parts).toMatchObject({
      deployment: 'shop',
      node: 'n1',
      epoch: 77,
      home: homeTag('stock'),
      number: 2,
      incarnation: source.incarnation,
    })
    expect(parseGid(new GidSource({ deployment: 'shop', node: 'n1' }).next(noHomeTag))).toMatchObject({ epoch: null, home: noHomeTag })
  })

  it('is unique, and is never mistaken for a gid of another coordinator', () => {
    const one = new GidSource({ deployment: 'shop', node: 'n1', epoch: 1 })
    const two = new GidSource({ deployment: 'shop', node: 'n1', epoch: 1 })
    const gids = [one, two].flatMap((source) => Array.from({ length: 1_000 }, () => source.next(noHomeTag)))
    expect(new Set(gids).size).toBe(2_000)
    const parts = parseGid(gids[0] as string)
    expect(parts !== null && one.isOwn(parts)).toBe(true)
    expect(parts !== null && two.isOwn(parts)).toBe(false)
    one.renew()
    expect(parts !== null && one.isOwn(parts)).toBe(true)
    expect(parseGid(one.next(noHomeTag))?.incarnation).not.toBe(parts?.incarnation)
  })

  it('does not match the prefix of another deployment with a similar name', () => {
    const gid = new GidSource({ deployment: 'shop2', node: 'n' }).next(noHomeTag)
    expect(gid.startsWith(gidPrefix('shop'))).toBe(false)
    expect(gid.startsWith(gidPrefix('shop2'))).toBe(true)
  })

  it('reserves number 0 for the record that retires a coordinator incarnation', () => {
    const gid = new GidSource({ deployment: 'shop', node: 'n' }).next(noHomeTag)
    const parts = parseGid(gid)
    expect(parts?.number).toBe(1)
    if (parts !== null) expect(parseGid(retirementGid(parts))).toEqual({ ...parts, number: 0 })
  })

  it('is not parsed from malformed text', () => {
    for (const text of [
      '',
      'shop_1',
      'Shop_n_abcdefgh_nohome_1',
      'shop_n_abc_nohome_1',
      'shop_n_abcdefgh_nohome_',
      'shop_n_abcdefgh_nohome_1_2',
    ]) {
      expect(parseGid(text), text).toBeNull()
    }
  })

  it('cannot have an invalid deployment name or node name', () => {
    for (const name of ['', 'Shop', '1shop', 'a_b', 'a'.repeat(13), 7, null]) {
      expect(() => checkDeployment(name), String(name)).toThrow(expect.objectContaining({ code: 'option-invalid' }))
    }
    for (const name of ['', 'N', 'a_b', 'a'.repeat(11), undefined]) {
      expect(() => checkNode(name), String(name)).toThrow(expect.objectContaining({ code: 'option-invalid' }))
    }
  })
})
