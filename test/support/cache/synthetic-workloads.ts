/** Generates synthetic request traces for cache tests and benchmarks. Each request is represented by the number of the requested key. */
import { createRandom } from '../../../src/std/random.ts'

/** Returns a trace with a Zipf distribution: key i is requested with a weight of 1 / (i + 1)^exponent. */
export function zipf(seed: number, keys: number, exponent: number, requests: number): Uint32Array {
  const draw = zipfSampler(seed, keys, exponent)
  return Uint32Array.from({ length: requests }, draw)
}

/** Returns a Zipf trace that is interrupted by periodic scans. A scan requests a series of keys that are never requested again. */
export function zipfWithScans(seed: number, keys: number, exponent: number, requests: number): Uint32Array {
  const draw = zipfSampler(seed, keys, exponent)
  const period = Math.max(10, Math.floor(keys / 2))
  const scan = Math.floor(period / 4)
  let next = keys
  return Uint32Array.from({ length: requests }, (_, index) => (index % period < scan ? next++ : draw()))
}

/** Returns a Zipf trace whose hot keys change over time. At regular intervals, every popularity rank moves to a different key. */
export function shifting(seed: number, keys: number, exponent: number, requests: number, shifts = 10): Uint32Array {
  const draw = zipfSampler(seed, keys, exponent)
  const period = Math.ceil(requests / shifts)
  const step = Math.floor(keys / shifts)
  return Uint32Array.from({ length: requests }, (_, index) => (draw() + Math.floor(index / period) * step) % keys)
}

function zipfSampler(seed: number, keys: number, exponent: number): () => number {
  const random = createRandom(seed)
  const sums = new Float64Array(keys)
  let sum = 0
  for (let key = 0; key < keys; key++) {
    sum += 1 / (key + 1) ** exponent
    sums[key] = sum
  }
  return () => {
    const target = random.next() * sum
    let low = 0
    let high = keys - 1
    while (low < high) {
      const middle = (low + high) >> 1
      if ((sums[middle] as number) > target) high = middle
      else low = middle + 1
    }
    return low
  }
}
