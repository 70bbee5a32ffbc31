# A guest that appends four or five records a second to its disk, and reports on its serial port which of them were
# acknowledged. guest.rs describes both formats; boot.bin is this file, assembled.
#
# The BIOS spins while a request is pending, which would cost a processor for each stalled guest. So the guest writes
# with a driver of its own. That accepts no features, so QEMU completes each write only when it is durable.
#
# BX holds the number of the current record, and BP the first port of the disk.

        .intel_syntax noprefix
        .code16

        .set BLOCKS, 4096
        .set STACK, 0x7c00
        # With 1024 entries, the most that a device may choose, its used ring begins 0x5000 further on.
        .set QUEUE, 0xa000
        # A virtio request: its header, the block, and its status.
        .set HEADER, 0x9000
        .set BLOCK, 0x8000
        .set STATUS, 0x9100
        .set PENDING, 0xff

        xor bx, bx
        mov ds, bx
        mov es, bx
        mov ss, bx
        mov sp, STACK
        cld

        # A binary search for the last record.
        mov di, BLOCKS / 2
search: or bx, di
read:   imul ax, bx, 8
        # The BIOS's disk address packet, last field first.
        push 0
        push 0
        push 0
        push ax
        push ds
        push BLOCK
        push 1
        push 16
        mov si, sp
        mov ah, 0x42
        mov dl, 0x80
        int 0x13
        mov sp, STACK
        jc read
        cmp bx, [BLOCK]
        je present
        xor bx, di
present:
        shr di, 1
        jnz search

        # The first virtio disk of the PCI bus.
        mov ecx, 0x80000000
next:   add ch, 8
        call config
        cmp eax, 0x10011af4
        jne next
        mov cl, 0x10
        call config
        dec ax
        mov bp, ax

        xor eax, eax
        mov di, HEADER
        mov cx, QUEUE + 0x6000 - HEADER
        rep stosb
        # The legacy interface: a reset, the page of the queue, and "driver ready".
        lea dx, [bp + 18]
        out dx, al
        lea dx, [bp + 8]
        mov al, QUEUE >> 12
        out dx, eax
        lea dx, [bp + 18]
        mov al, 7
        out dx, al
        # Three descriptors: address, length, flags and next.
        mov di, QUEUE
        mov word ptr [di], HEADER
        mov byte ptr [di + 8], 16
        mov dword ptr [di + 12], 0x10001
        mov word ptr [di + 16], BLOCK
        mov word ptr [di + 24], 4096
        mov dword ptr [di + 28], 0x20001
        mov word ptr [di + 32], STATUS
        inc byte ptr [di + 40]
        mov byte ptr [di + 44], 2
        inc byte ptr [HEADER]
        # The ring of available requests follows the descriptors, whose number the device chooses.
        lea dx, [bp + 12]
        in ax, dx
        imul di, ax, 16
        # Only the timer interrupts, 18 times a second.
        mov al, 0xfe
        out 0x21, al
        sti

        mov al, 10
        call print
        rdtsc
        shr eax, 8
        mov [BLOCK + 2], ax
        shl eax, 16
        lea ax, [bx + 1]
        mov cx, 8
digit:  rol eax, 4
        push ax
        and al, 0x0f
        cmp al, 10
        jb decimal
        add al, 'a' - '0' - 10
decimal:
        add al, '0'
        call print
        pop ax
        loop digit

append: inc bx
        mov [BLOCK], bx
        imul ax, bx, 8
        mov [HEADER + 8], ax
write:  mov byte ptr [STATUS], PENDING
        inc word ptr [di + QUEUE + 2]
        lea dx, [bp + 16]
        xor ax, ax
        out dx, ax
pending:
        hlt
        cmp byte ptr [STATUS], PENDING
        je pending
        cmp byte ptr [STATUS], 0
        mov al, '.'
        je report
        mov al, '!'
report: call print
        hlt
        hlt
        hlt
        je append
        jmp write

# Reads the PCI register ECX into EAX.
config: mov eax, ecx
        mov dx, 0xcf8
        out dx, eax
        mov dl, 0xfc
        in eax, dx
        ret

# Prints AL, and keeps the flags. QEMU writes it to the file at once.
print:  mov dx, 0x3f8
        out dx, al
        ret

        .org 510
        .byte 0x55, 0xaa
