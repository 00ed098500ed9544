export const packageDocument: {
  readonly name: string
  readonly version: string
  readonly exports: Readonly<Record<string, string | { readonly node?: string; readonly default: string }>>
}
