export function consoleFiles(): Readonly<Record<string, string>>
