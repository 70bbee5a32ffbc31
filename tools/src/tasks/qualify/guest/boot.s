# The guest: a boot sector that appends numbered records to its disk, one for each timer interrupt (18 a second), and
# prints each one on the serial port once the disk has acknowledged it. records.rs describes both formats; boot.bin is
# this file, assembled.
#
# SeaBIOS does not negotiate virtio's write cache, so QEMU completes each write only when it is durable.
#
# EBX holds the number of the current record, and EBP the stamp of this boot.

        .intel_syntax noprefix
        .code16

        .set BLOCK_LEN, 4096
        .set BLOCKS, 32768
        .set STACK, 0x7c00
        .set BUFFER, 0x9000
        .set READ, 0x42
        .set WRITE, 0x43
        .set FIRST_DISK, 0x80
        .set SERIAL_DATA, 0x3f8
        .set SERIAL_STATUS, 0x3fd
        .set SERIAL_READY, 0x20

        xor ebx, ebx
        mov ds, bx
        mov es, bx
        mov ss, bx
        mov sp, STACK
        cld
        rdtsc
        mov ebp, eax

        # A binary search for the last record, so that a boot takes equally long at any time.
        mov si, BLOCKS / 2
search: or bx, si
        mov ah, READ
        call transfer
        cmp ebx, dword ptr [BUFFER]
        je present
        xor bx, si
present:
        shr si, 1
        jnz search

append: inc bx
        cmp bx, BLOCKS
        jae full
        mov di, BUFFER
fill:   mov dword ptr [di], ebx
        mov dword ptr [di + 4], ebp
        add di, 8
        cmp di, BUFFER + BLOCK_LEN
        jb fill
        mov ah, WRITE
        call transfer
        mov al, '['
        call print
        mov eax, ebx
        call print_hex
        mov eax, ebp
        call print_hex
        mov eax, ebx
        call print_hex
        mov al, 10
        call print
        call rest
        jmp append

full:   call rest
        jmp full

# Reads or writes (AH) the block of record EBX, again and again until that succeeds.
transfer:
        pushad
        imul ecx, ebx, BLOCK_LEN / 512
        # The BIOS's disk address packet, last field first.
        push 0
        push 0
        push ecx
        push ds
        push BUFFER
        push BLOCK_LEN / 512
        push 16
        mov si, sp
        mov al, 0
        mov dl, FIRST_DISK
        int 0x13
        lahf
        add sp, 16
        sahf
        popad
        jnc done
        call rest
        jmp transfer

# Waits for the next timer interrupt.
rest:   sti
        hlt
done:   ret

# Prints EAX as eight digits.
print_hex:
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
        ret

# Prints AL.
print:  push ax
        mov dx, SERIAL_STATUS
busy:   in al, dx
        test al, SERIAL_READY
        jz busy
        pop ax
        mov dx, SERIAL_DATA
        out dx, al
        ret

        .org 510
        .byte 0x55, 0xaa
