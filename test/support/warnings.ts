/** Captures the process warnings that a test causes on purpose. */
import { onTestFinished, vi } from 'vitest'

/** Collects the warnings whose code or message matches, until the test ends. Node prints all other warnings as usual. */
export function captureWarnings(pattern: RegExp): string[] {
  const captured: string[] = []
  const { emitWarning } = process
  const spy = vi.spyOn(process, 'emitWarning').mockImplementation((warning, options, ...rest) => {
    if (pattern.test(options?.code ?? '') || pattern.test(String(warning))) captured.push(String(warning))
    else emitWarning(warning, options, ...rest)
  })
  onTestFinished(() => spy.mockRestore())
  return captured
}
