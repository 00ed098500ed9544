export function requireUnbundled(name: string): Record<string, unknown>
