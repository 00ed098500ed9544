/** `src/process` or `dist/process`, as an absolute path. */
export const here: string
